"""The parts of the benchmark that measure one client load with many volumes or clients, and beside Pacemaker."""
