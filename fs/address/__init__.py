"""The floating IP: its namespace, links, routes, announcements and packet filters."""
