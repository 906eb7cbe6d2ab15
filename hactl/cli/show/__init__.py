"""Commands that show what hactld on this node reports."""
