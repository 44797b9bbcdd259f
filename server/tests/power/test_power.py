"""Power cuts under the real program. Run it with `make power`.

Each test runs a workload once on a recording disk, and notes when something was promised. It then starts the program on
what a cut would have left at each promise and at some syncs in between. `needs` shows that the test notices lost syncs.
"""

import os
import random
import re
import shutil
import signal
import tempfile
import time
import unittest
from collections.abc import Callable, Container
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cell import BASIN, Cell
from disk import PAGE, Event, mounted

ROUNDS = int(os.environ.get("ROUNDS") or 4)
CLUSTER = "node_id={node} cluster_addr=127.0.0.1:90{node}0 cluster_plain=true election_timeout=1s"
SHARED = "store=file://{root}/shared/store"
TARGET = "file://{root}/backups/target"
RESTORE = f"restore --from {TARGET}"
REPAIR = "storage repair --accept-data-loss --data-dir {root}/1/data"
OWN_DISKS = "express=disk://1,disk://2,disk://3"
FIRST_LOG = r"wal\+log/0+1\.log$"
EVERYWHERE = ".*"

Check = Callable[[Cell, int], None]


def cluster(nodes: int) -> str:
    return f"{CLUSTER} peers=" + ",".join(f"{node}=127.0.0.1:90{node}0" for node in range(1, nodes + 1))


def from_snapshots(check: Check) -> Check:
    """Removes the state databases first, which would hide a lost snapshot."""

    def without_states(cell: Cell, moment: int) -> None:
        for state in cell.root.glob("[12]/data/meta/state-*"):
            shutil.rmtree(state)
        check(cell, moment)

    return without_states


class Power(unittest.TestCase):
    def setUp(self) -> None:
        self.work = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.disk = self.enterContext(mounted(self.work))
        self.live = Cell(self.work / "direct")
        self.addCleanup(self.live.kill)
        # Each with the moment of its acknowledgement.
        self.streams: dict[str, int] = {}
        self.records: dict[str, int] = {}

    # The steps of a workload return the moment at which they were complete.

    def start(self, settings: str, nodes: int = 1) -> int:
        self.live.kill()
        self.live.start(settings, nodes)
        return self.disk.now()

    def create(self, stream: str = "s") -> int:
        self.live.api("PUT", f"basins/{BASIN}", {})
        self.live.api("PUT", f"streams/{stream}", {})
        return self.streams.setdefault(stream, self.disk.now())

    def append(self, count: int = 3, size: int = 5000) -> int:
        for _ in range(count):
            body = str(len(self.records)).ljust(size, "x")
            batch = {"records": [{"body": body}], "match_seq_num": len(self.records)}
            self.live.api("POST", "streams/s/records", batch)
            self.records[body] = self.disk.now()
        return self.records[body]

    def command(self, arguments: str, settings: str = "") -> int:
        self.live.run(arguments, settings)
        return self.disk.now()

    def back_up(self) -> int:
        """Also flushes."""
        return self.command(f"backup create --to {TARGET}")

    def back_up_another_cell(self) -> None:
        self.start("data_dir={root}/original")
        self.create()
        self.append()
        self.back_up()
        self.live.kill()

    def kill_before(self, pattern: str, step: Callable[[], object], after: str = "") -> int:
        """Runs the step until the node asks for a sync that matches. What it wrote stays visible, but not durable.

        With `after`, syncs count only once one has matched that pattern.
        """
        began = self.disk.now()

        def kills(sync: str) -> bool:
            if after and not self.after_each(after, began):
                return False
            if found := bool(re.search(pattern, sync)):
                while not self.live.nodes:  # `spawn` has not returned yet.
                    time.sleep(0.01)
                # Without waiting for its end, which needs the answer to this sync.
                os.kill(self.live.nodes[1].pid, signal.SIGKILL)
            return found

        self.disk.interrupts = kills
        with self.assertRaisesRegex(AssertionError, "node 1 exited"):
            step()
        self.disk.interrupts = lambda _sync: False
        return self.disk.now()

    def kill_in_append(self, pattern: str) -> int:
        batch = {"records": [{"body": "unsynced"}]}
        return self.kill_before(pattern, lambda: self.live.api("POST", "streams/s/records", batch))

    def read_unsynced(self) -> int:
        """Serving the record of `kill_in_append` promises as much as acknowledging it."""
        [record] = self.live.api("GET", f"streams/s/records?seq_num={len(self.records)}")["records"]
        return self.records.setdefault(record["body"], self.disk.now())

    def append_until(self, what: str, holds: Callable[[Event], object], since: int = 0) -> int:
        self.live.wait(what, lambda: self.append(1, 100) and self.moments(holds, since))
        return self.moments(holds, since)[0]

    def moments(self, holds: Callable[[Event], object], since: int = 0) -> list[int]:
        return [at for at, event in enumerate(self.disk.history[since:], since + 1) if holds(event)]

    def after_each(self, pattern: str, since: int = 0) -> list[int]:
        return self.moments(lambda event: re.search(pattern, event.sync), since)

    def after(self, *patterns: str) -> int:
        """The moment at which syncs that match the patterns have first happened in this order."""
        events, moment = enumerate(self.disk.history, 1), 0
        for pattern in patterns:
            moment = next((at for at, event in events if re.search(pattern, event.sync)), 0)
            assert moment, f"no sync matches {pattern}"
        return moment

    def serves(self, settings: str, nodes: int = 1) -> Check:
        """The nodes start, and have everything that was acknowledged before the cut."""

        def check(cell: Cell, moment: int) -> None:
            cell.start(settings, nodes)
            cell.api("GET", "basins")
            for stream in (stream for stream, at in self.streams.items() if at <= moment):
                cell.api("GET", f"streams/{stream}")
            if promised := sum(at <= moment for at in self.records.values()):
                tail = cell.api("GET", "streams/s/records/tail")["tail"]["seq_num"]
                assert tail >= promised, f"{tail} of {promised} acknowledged records are left"
                # With own disks, the third copy of an object may still await repair.
                cell.run("storage verify --repair" if nodes == 3 else "storage verify")
                read: list[str] = []
                while len(read) < tail:
                    page = cell.api("GET", f"streams/s/records?seq_num={len(read)}")["records"]
                    assert page, f"record {len(read)} is missing"
                    read += [record["body"] for record in page]
                assert read == list(self.records)[:tail], "the records differ"
                cell.api("POST", "streams/s/records", {"records": [{"body": "next"}], "match_seq_num": tail})

        return check

    def refuses(self, why: str, settings: str, nodes: int = 1, first: int = 1) -> Check:
        def check(cell: Cell, _moment: int) -> None:
            with self.assertRaisesRegex(AssertionError, why):
                cell.start(settings, nodes, first)

        return check

    def cut(self, check: Check, moment: int, keep_names: str = "", ignored: Container[int] = ()) -> None:
        self.live.kill()
        cell = Cell(self.work / "image")
        self.disk.write_image(cell.root, moment, keep_names, ignored)
        try:
            check(cell, moment)
        finally:
            cell.kill()
            shutil.rmtree(cell.root)

    def survives(self, check: Check, *promises: int, since: int = 0, rounds: int = ROUNDS) -> None:
        """Cuts at each promise, and just before `rounds` random syncs."""
        history = self.disk.history
        syncs = [at for at in range(since, max(promises)) if history[at].sync]
        between = [(at, keep_names) for at in syncs for keep_names in ("", EVERYWHERE)]
        cuts = {(at, "") for at in promises} | {(max(promises), EVERYWHERE)}
        for moment, keep_names in sorted(cuts.union(random.sample(between, min(rounds, len(between))))):
            last = [event.sync for event in history[:moment] if event.sync][-3:]
            with self.subTest(moment=moment, keep_names=keep_names, last_syncs=last):
                self.cut(check, moment, keep_names)

    def needs(self, check: Check, moment: int, *patterns: str, since: int = 0, keep_names: str = "") -> None:
        """A cut that is otherwise survived fails without the syncs that match any one pattern; see `Event.sync`."""
        for pattern in patterns:
            with self.subTest(ignored=pattern), self.assertRaises(AssertionError):
                self.cut(check, moment, keep_names, self.after_each(pattern, since))

    def test_local_log(self) -> None:
        self.live.root = self.work / "overlay"
        check = self.serves("auth=tokens")
        started, created, appended = self.start("auth=tokens"), self.create(), self.append()
        flushed = self.back_up()
        self.append()
        restarted = self.start("auth=tokens")
        token_valid = self.after(r"/root-token", r"/meta/log/\d+\.log$")
        log_named = self.after(r"wal\+log/ .*\.log")
        moments = token_valid, log_named, started, created, appended, flushed, restarted, self.append()
        self.survives(check, *moments, *self.after_each(r"wal\+log/( |manifest|lock)|/claims/\w+/ \w"))
        self.needs(check, log_named, r"\.blank$", r"wal\+log/manifest$")
        self.needs(check, token_valid, r"/root-token\.new$", r"/data/ .*root-token")
        self.needs(check, created, r"^/ ", r"^/1/ ", r"/meta/ ", r"/meta/log/\d+\.log$", r"/meta/\w+\.part$")
        self.needs(check, appended, r"wal\+log/\w+\.log$", r"wal\+log/ .*\.log", r"/store/ ")
        self.needs(check, flushed, r"/store/segments/\w+/\w+/ \w", r"/store/segments/ ")

    def test_full_log_file_and_large_objects(self) -> None:
        self.live.root = self.work / "overlay"
        settings = "flush_bytes=64MiB"
        self.start(settings)
        created, appended = self.create(), self.append(36, 1_000_000)
        next_file = self.after(r"wal\+log/ .*\.log", r"wal\+log/ .*\.log")
        self.survives(self.serves(settings), next_file, appended, self.back_up(), since=created, rounds=ROUNDS // 4)
        self.needs(self.serves(settings), appended, FIRST_LOG, since=next_file)

        def notices_the_loss(cell: Cell, moment: int) -> None:
            max(cell.root.glob("1/data/store/wal+log/*.log")).unlink()
            self.refuses(r"\.log is missing", settings)(cell, moment)

        self.cut(notices_the_loss, appended)
        self.needs(notices_the_loss, appended, r"wal\+log/lock$")

    def test_reused_log_file(self) -> None:
        self.live.root = self.work / "overlay"
        self.start("flush_interval=1s")
        check, created = self.serves(""), self.create()
        erased = self.append_until("a file is erased", lambda it: it.sync.endswith(".spare") and not it.inode.pages)
        spare = self.disk.history[erased - 1]
        reused = self.append_until("it is reused", lambda it: it.number == spare.number and ".log" in it.sync, erased)
        self.survives(check, erased, reused, self.append(), since=created, rounds=ROUNDS // 2)
        self.needs(check, erased, r"wal\+log/ .*\.spare")

        def only_the_header_is_left(cell: Cell, _moment: int) -> None:
            """The header's zeros may reach the disk before their sync, and then a start takes the file for erased."""
            assert not Path(f"{cell.root}{spare.sync}").read_bytes()[PAGE:].strip(b"\0"), "deleted records are left"

        self.cut(only_the_header_is_left, erased - 1)
        self.needs(only_the_header_is_left, erased - 1, r"\.spare$")

    def test_killed_before_syncing_the_log(self) -> None:
        self.live.root = self.work / "overlay"
        self.start("")
        self.create()
        self.append()
        killed = self.kill_in_append(FIRST_LOG)
        # This start ends the file, so the next one only reads it.
        self.kill_before(FIRST_LOG, lambda: self.start(""), after=r"wal\+log/manifest$")
        self.start("")
        check, served = self.serves(""), self.read_unsynced()
        self.cut(check, served)
        self.needs(check, served, FIRST_LOG, since=killed)

    def test_killed_before_syncing_the_name_of_a_chunk(self) -> None:
        self.start("")
        self.create()
        self.append()
        killed = self.kill_in_append(r"/wal/\w+/\w+/ \w")
        self.start("")
        check, served = self.serves(""), self.read_unsynced()
        self.cut(check, served)
        self.needs(check, served, r"/wal/\w+/0+1/ ", since=killed)

    def test_chunks_as_files(self) -> None:
        settings = f"{SHARED} {cluster(1)}"
        check = self.serves(settings)
        self.start(settings)
        created, appended = self.create(), self.append()
        chunk = min(self.live.root.glob("shared/store/wal/*/*/*"))
        self.back_up()
        self.live.wait("a flushed chunk is deleted", lambda: not chunk.exists())
        marked = self.after(r"^/shared/store/ .*zone")
        self.survives(check, marked, created, appended, self.append())
        self.needs(check, marked, r"/data/ ")
        self.needs(check, appended, r"/wal/\w+/\w+/ \w", r"/wal/\w+/ ", r"^/shared/ ", r"/store/\S*[^/ ]$")

    def test_killed_while_creating_the_data_directory(self) -> None:
        self.kill_before(r"^/1/ data", lambda: self.start(""))
        self.start("")
        self.create()
        check, appended = self.serves(""), self.append()
        self.survives(check, appended, rounds=0)
        self.needs(check, appended, r"^/1/ ")

    def test_killed_while_creating_the_store(self) -> None:
        self.kill_before(r"^/ .*shared", lambda: self.start(SHARED))
        self.start(SHARED)
        self.create()
        check, appended = self.serves(SHARED), self.append()
        self.survives(check, appended, rounds=0)
        self.needs(check, appended, r"^/ ")

    def test_vote(self) -> None:
        settings = f"{SHARED} {cluster(1)}"
        started = self.start(settings)

        def notices_the_loss(cell: Cell, _moment: int) -> None:
            max(cell.root.glob("1/data/meta/log/*.log")).write_bytes(b"")
            with self.assertRaisesRegex(AssertionError, "votes or entries .* are lost"):
                cell.start(settings)

        voted = self.after(r"/log/synced$")
        self.survives(self.serves(settings), *self.after_each(r"/log/synced$"), rounds=0)
        self.needs(self.serves(settings), voted, r"/meta/log/\d+\.log$")
        self.survives(notices_the_loss, voted, started, rounds=0)
        self.needs(notices_the_loss, voted, r"/log/synced$")

    def test_repair(self) -> None:
        self.live.root = self.work / "overlay"
        self.start("")
        self.create()
        self.append()
        for body in ("damaged record", "dropped record"):
            self.live.api("POST", "streams/s/records", {"records": [{"body": body}]})
        self.live.kill()
        with max(self.live.root.glob("1/data/store/wal+log/*.log")).open("r+b") as log:
            os.pwrite(log.fileno(), b"D", log.read().index(b"damaged record"))
            os.fsync(log)
        damaged, repaired = self.disk.now(), self.command(REPAIR)

        def finishes(cell: Cell, moment: int) -> None:
            if moment < repaired:
                cell.run(REPAIR)
            kept = b"".join(file.read_bytes() for file in cell.root.glob("1/data/damaged-chunks-*/*"))
            assert b"Damaged record" in kept and b"dropped record" in kept, "an original chunk is lost"
            self.serves("")(cell, moment)

        pending, set_aside = self.after(r"/data/ .*repair-pending"), self.after(r"/store/ .*wal\+damaged")
        self.survives(finishes, pending, set_aside, repaired, since=damaged)
        self.needs(finishes, pending, r"/repair-pending\.new$")
        self.needs(finishes, repaired, r"/damaged-chunks-\d+/\w", r"/damaged-chunks-\d+/ ", r"/store/ wal-in-log$")

    def test_repair_of_a_shared_chunk(self) -> None:
        self.start("")
        self.create("kept")
        self.create("lost")

        def append(stream: str) -> None:
            self.live.api("POST", f"streams/{stream}/records", {"records": [{"body": f"{stream} record"}]})

        def chunks_with(body: bytes) -> set[Path]:
            return {chunk for chunk in self.live.root.glob("1/data/store/wal/*/*/*") if body in chunk.read_bytes()}

        def share_a_chunk() -> set[Path]:
            with ThreadPoolExecutor(16) as clients:
                list(clients.map(append, ["kept", "lost"] * 8))
            return chunks_with(b"kept record") & chunks_with(b"lost record")

        # The repair takes a missing chunk for an unfinished write unless four more follow it.
        for _ in range(4):
            append("lost")
        self.live.wait("the streams share a chunk", share_a_chunk)
        tail = self.live.api("GET", "streams/kept/records/tail")
        self.live.kill()
        min(chunks_with(b"lost record")).unlink()
        damaged = self.disk.now()
        self.command(REPAIR)

        def finishes(cell: Cell, _moment: int) -> None:
            cell.run(REPAIR)
            cell.start("")
            assert cell.api("GET", "streams/kept/records/tail") == tail, "the undamaged stream has lost records"

        # The chunk is deleted, and its replacement has no name yet.
        deleted = self.moments(lambda it: "/.tmp/" in it.sync and b"kept record" in it.inode.pages[0], damaged)[0]
        self.cut(finishes, deleted, keep_names="/wal/")
        self.needs(finishes, deleted, r"/data/ .*repair-pending", keep_names="/wal/")

    def test_metadata_in_the_store(self) -> None:
        settings = f"{SHARED} metadata=store"
        check = self.serves(settings)
        self.start(settings)
        created = self.create()
        self.survives(check, created, self.append(), rounds=ROUNDS // 4)
        self.needs(check, created, r"/store/meta/log/ \w")

    def test_own_disks(self) -> None:
        settings = f"{OWN_DISKS} {cluster(3)}"
        check = self.serves(settings, 3)
        self.start(settings, 3)
        created, appended = self.create(), self.append()
        flushed = self.back_up()
        self.survives(check, appended, flushed, since=created, rounds=ROUNDS // 4)

    def test_fences_on_own_disks(self) -> None:
        settings = f"{OWN_DISKS} {cluster(3)}"
        self.start(settings, 3)
        self.create()
        self.append()
        self.live.kill()
        recovered = self.command("recover --yes millrace --accept-loss --zones-from 1")
        self.live.start(settings, 3, first=2)
        survivor_refuses = self.refuses("the lost node . has run since", settings)
        survivor_refuses(self.live, recovered)
        refused = self.disk.now()
        self.live.kill()
        (self.live.root / "1/data/meta/recovered").unlink()
        self.start(settings)
        self.refuses("node 2 was removed", settings, 2, first=2)(self.live, refused)
        fenced = self.disk.now()

        # Each must refuse again without reaching the other.
        self.cut(survivor_refuses, refused)
        self.needs(survivor_refuses, refused, r"/meta/recovered\.part$", r"/meta/ .*recovered")
        lost_node_refuses = self.refuses("node 2 was removed", settings, 3, first=2)
        self.cut(lost_node_refuses, fenced)
        self.needs(lost_node_refuses, fenced, r"/meta/ .*fenced")

    def test_becoming_a_cluster(self) -> None:
        self.live.root = self.work / "overlay"
        one = f"{SHARED} {cluster(1)}"
        self.start(SHARED)
        self.create()
        alone, converted = self.append(), self.start(one)
        check, gone = self.serves(one), r"wal\+gone"
        self.survives(check, self.after(gone), converted, since=alone)
        emptied = self.moments(lambda event: event.inode.path.endswith("wal+gone") and not event.inode.names)[0]
        self.cut(check, emptied, keep_names=gone)
        self.needs(check, emptied, r"^/shared/store/ ", since=self.after(gone) - 1, keep_names=gone)

    def test_joining_and_recovery(self) -> None:
        one, two = f"{SHARED} {cluster(1)}", f"{SHARED} {cluster(2)}"
        # A restored node has no log to send, so the new member gets a snapshot.
        self.back_up_another_cell()
        self.command(RESTORE, one)
        self.start(one)
        self.live.spawn(2, two)
        self.live.wait("node 2 listens", lambda: "waiting to be added" in self.live.log(2))
        self.command("cluster add 2 127.0.0.1:9020 --promote")
        self.create("joined")
        joined = self.append()
        self.live.kill()
        recover = "recover --yes millrace"
        stopped, recovered = self.disk.now(), self.command(recover, two)

        def recovers(cell: Cell, moment: int) -> None:
            if moment < recovered and not any(cell.root.glob("1/data/meta-before-recovery-*")):
                cell.run(recover, two)
            self.serves(two)(cell, moment)

        both = self.serves(two, 2)
        receiving, installed = self.after("/received-"), self.after("/received-", "^/2/data/meta/ .*current")
        self.survives(both, installed, joined, since=receiving, rounds=ROUNDS // 2)
        self.survives(from_snapshots(both), joined, rounds=0)
        self.needs(from_snapshots(both), joined, r"/received-\d+/\d+\.sst$")
        moved_aside = self.after("meta-before-recovery")
        self.survives(recovers, moved_aside, recovered, since=stopped, rounds=ROUNDS // 4)

    def test_backup_and_prune(self) -> None:
        self.start("")
        self.create()
        self.append()
        first = self.back_up()
        self.append()
        second = self.back_up()
        pruned = self.command(f"backup prune --from {TARGET} --keep 1ms")

        def restores(cell: Cell, moment: int) -> None:
            shutil.rmtree(cell.root / "1")
            cell.run(f"backup verify --from {TARGET}")
            cell.run(RESTORE)
            self.serves("")(cell, first if moment < second else second)

        self.survives(restores, first, second, pruned, since=first)
        self.needs(restores, first, r"^/backups/ ", r"/target/\S*[^/ ]$")
        self.needs(restores, second, r"/target/objects\S*/ ", r"/target/parts\S*/ ", r"/target/backups\S*/ ")

    def test_restore(self) -> None:
        self.back_up_another_cell()
        began, restored = self.disk.now(), self.command(RESTORE, SHARED)
        # The store has just become the new cell's.
        marked = self.after(r"^/shared/store/ .*zone")

        def finishes(cell: Cell, moment: int) -> None:
            if moment < restored:
                unfinished = (cell.root / "1/data/.restoring").exists()
                if unfinished or (moment >= marked and not (cell.root / "1/data/meta").exists()):
                    with self.assertRaisesRegex(AssertionError, "unfinished restore"):
                        cell.start(SHARED)
                if unfinished or moment < marked:
                    cell.run(RESTORE, SHARED)
            self.serves(SHARED)(cell, moment)

        self.survives(finishes, marked, restored, since=began, rounds=3 * ROUNDS)
        self.needs(finishes, marked, r"^/1/data/ .*\.restoring", r"/\.restoring$")
        self.needs(finishes, restored, r"^/1/data/ .*\.restoring", r"/meta\.part/ ")
        has_snapshot = from_snapshots(self.serves(SHARED))
        self.survives(has_snapshot, restored, rounds=0)
        self.needs(has_snapshot, restored, r"/snapshots/ ", r"/snapshot\.part$", r"/built-\d+/ .*snapshot\.manifest")


if __name__ == "__main__":
    unittest.main(verbosity=2)
