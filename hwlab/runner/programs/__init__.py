"""The drill `programs`: real programs run on two clients through planned moves and crashes."""
