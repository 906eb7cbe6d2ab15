"""Changes which LUNs a served volume has, and how large they are.

The next step of a change is always read from the labels. So whichever node serves the volume continues a change or
takes it back, however it was interrupted. fencing/acquisition/set_change.py has the theory.
"""
