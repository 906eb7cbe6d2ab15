"""Codecs: sealed frames, and the heartbeats and segments in them."""
