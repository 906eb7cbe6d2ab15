"""Volumes that are mirrored over two arrays, with a witness on a third. `quorum.py` has the rules and the proof."""
