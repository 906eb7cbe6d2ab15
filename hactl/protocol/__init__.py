"""The requests and replies of hactld's socket, and its client."""
