"""Decides what should happen to each leg of a mirror next: dropping, copying, comparing, replacing and recovering."""
