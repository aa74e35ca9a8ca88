"""The scheduler that replaces xdist's `worksteal`."""

from pathlib import Path

from xdist.scheduler.worksteal import MIN_PENDING, WorkStealingScheduling

from tests.times.plugin import longest_first, wall_times


class LongestFirst(WorkStealingScheduling):
    """Gives an idle worker the longest folder that is left. After the last one, workers take tests from each other.

    The files of a folder stay together, because they share clusters. This also keeps the heaviest tests apart.
    """

    _folders = None

    def check_schedule(self):
        if self._folders is None and self.collection:
            kept = Path(__file__).with_name("quick.tsv" if self.config.option.markexpr == "not long" else "long.tsv")
            self._folders = longest_first(self.collection, wall_times(kept))
        for node, own in self.node2pending.items():
            while self._folders and len(own) < MIN_PENDING and not node.shutting_down:
                indexes = self._folders.pop(0)
                self.pending[:] = sorted(set(self.pending).difference(indexes))
                own.extend(indexes)
                node.send_runtest_some(indexes)
        super().check_schedule()
