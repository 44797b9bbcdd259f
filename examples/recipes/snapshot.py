"""Replaces the history of an account with a snapshot of its balance. See docs/guides/recipes.md."""

from s2_sdk import AppendInput, CommandRecord, Record, S2Stream, SeqNum


async def load(stream: S2Stream) -> tuple[int, int]:
    balance = position = 0
    tail = await stream.check_tail()
    while position < tail.seq_num:
        for record in (await stream.read(start=SeqNum(position))).records:
            if (b"type", b"snapshot") in record.headers:
                balance = int(record.body)
            elif record.seq_num != position:
                raise RuntimeError(f"records {position} to {record.seq_num - 1} have expired")
            elif not record.is_command_record():
                balance += int(record.body)
            position = record.seq_num + 1
    return balance, position


async def compact(stream: S2Stream, balance: int, position: int) -> None:
    snapshot = Record(body=str(balance).encode(), headers=[(b"type", b"snapshot")])
    await stream.append(AppendInput([snapshot, CommandRecord.trim(position)], match_seq_num=position))
