"""What runs on NFS clients: `hactl-clerk`, and `hactl lock`.

It is installed on hosts without the rest of hactl, so it imports nothing else of it.
"""
