"""The parts of the benchmark that measure one client load under hard conditions, and beside Pacemaker."""
