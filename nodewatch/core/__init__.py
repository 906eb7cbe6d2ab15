"""`NodeWatch`, its `State`, and every function that reads or changes that state."""
