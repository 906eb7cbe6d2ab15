"""The judge of mirrors, which knows only the labels and the blocks that its client writes: docs/testing/judge.md."""
