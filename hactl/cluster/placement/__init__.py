"""Assigns each volume to a node. Pure; runs on the leader only.

Theory. The table of assignments is empty at the start of every term and rebuilt from what the nodes report, so a new
leader needs no log. An assignment is no right to write: should two leaders ever assign a volume to two nodes, the disk
lets one of them through (`fencing/`).

Rules
  P1  A node is *cleared* for a volume when it cannot serve it: it reports that it holds nothing, or a majority revoked
      it (its lease then has a known end, which the taker waits for). A volume is assigned to a node only when every
      other configured node is cleared, and each revoked one is fenced as `levels.py` demands.
  P2  A planned move is two assignments: to nobody, so that the holder leaves, then to the target. In the same way a
      volume leaves a node that is on standby or asks for a handover, once another one is ready.
  P3  A node that failed to take a volume is not asked again before the others were tried and `RETRY_MS` passed.
  P4  A call into a kernel may hang for ever, so the leader waits for nobody without end. At any time one node has
      something to do for a volume: the assigned one, or else the one that is to leave it. Its reports show whether it
      makes progress (`VolumeReport.progress`; an intended pause counts). An assigned node that made none for
      `PROGRESS_MS` loses the volume, if another one is ready: the volume is assigned to nobody.
  P5  Once that node reports that it follows this order, and that the address is not open (`may_serve`), it can serve
      nobody, whatever in it still hangs. So it is cleared, though it may still have the disk in use: the next taker
      fences it there. Not so where the disk fences nobody (`reserves`).
  P6  A node that does not come that far within the same time is revoked, like one whose daemon hangs.
  P7  Where every node needs longer than `PROGRESS_MS` for a step, none of them must lose the volume for ever: after as
      many withdrawals as there are nodes that see the volume, the time is doubled.
  P8  A revoked node is restored only when it reports that it follows every order that names another node, or none. That
      it holds nothing is not enough: an older order to take a volume may still wait for it. Once node watch was asked
      to restore it, its revocation clears nothing until a view shows what came of that.
  P9  A volume is withdrawn from a node whose disk is silent only if another node reaches that disk. Otherwise the
      storage pauses, and the volume stays. Nodes log in again at different times, so after a pause the primary gets
      `RETURN_MS` more. The node keeps its other volumes, unless the disk cannot fence it: then it is revoked.
  P10 Every revocation, power action, release and assignment has a cause, which is a fault or an order, and passes the
      filter in `effects.py`. In maintenance mode, a fault takes no volume from a node and switches no node off. A
      volume that lost its primary goes back to that node only.
  P11 A new leader acts on nodes only when it knows all orders, which takes one report of each running hactld.
  P12 A node whose hactld is silent keeps serving, and is not revoked, until a healthier successor *relieves* it
      (`succession.py`). A *slow* node ranks behind the others, and P4 waits four times as long for one, or if
      all successors are slow. The leader does not count its own delays against other nodes.
"""

from hactl.cluster.placement.decision import begin, decide
from hactl.cluster.placement.plan import RETRY_MS, PlacementPlan, assign
from hactl.cluster.placement.ranking import PREFERRED, candidates, ranked, unfit

__all__ = [
    "PREFERRED",
    "RETRY_MS",
    "PlacementPlan",
    "assign",
    "begin",
    "candidates",
    "decide",
    "ranked",
    "unfit",
]
