"""The state machine of one volume on one node. `machine.py` has the rules; ARCHITECTURE.md has a diagram."""
