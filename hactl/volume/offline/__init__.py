"""What a command does on the disks of this node, in its own process and without hactld.

An operation takes the disks with a new epoch, as a primary does, and hactld reads the result from the labels
afterwards. No operation reserves or writes a disk before it knows that the disk is empty or belongs to the volume.
"""
