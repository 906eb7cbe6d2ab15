"""The served address: given, taken, defended, and announced to clients."""
