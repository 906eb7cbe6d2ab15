"""Mail, the webhook and the heartbeat URL. `policy.py` decides what is reported, and `driver.py` which node does it."""
