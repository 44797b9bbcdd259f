"""Access tokens, encryption, usage and locations through S2's Python SDK. `make clients` starts the node."""

import asyncio
import os
import time
import unittest
import uuid
from datetime import UTC, datetime, timedelta

from s2_sdk import (
    S2,
    AccessTokenScope,
    AccountMetricSet,
    AppendInput,
    BasinConfig,
    BasinMetricSet,
    Encryption,
    Endpoints,
    ExactMatch,
    Operation,
    OperationGroupPermissions,
    Permission,
    PrefixMatch,
    Record,
    S2ServerError,
    SeqNum,
)

NODE = os.environ["MILLRACE_URL"]
TOKEN = os.environ["MILLRACE_TOKEN"]


def batch(*bodies: str) -> AppendInput:
    return AppendInput(records=[Record(body=body.encode()) for body in bodies])


class AccountTest(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self) -> None:
        # The SDK's own work on a new connection is no news.
        asyncio.get_running_loop().slow_callback_duration = 10
        self.s2 = await self.user(TOKEN)
        self.name = f"account-{uuid.uuid4().hex}"

    async def user(self, token: str) -> S2:
        return await self.enterAsyncContext(S2(token, endpoints=Endpoints(NODE, NODE)))

    async def refused(self, code: str, call) -> None:
        with self.assertRaises(S2ServerError) as refused:
            await call
        self.assertEqual(refused.exception.code, code)

    async def test_a_made_up_token_is_refused(self) -> None:
        await self.refused("authn", (await self.user("made-up")).list_basins())

    async def test_a_token_does_what_it_is_issued_for(self) -> None:
        await self.s2.create_basin(self.name, config=BasinConfig(create_stream_on_append=True))
        expires_at = datetime.now(UTC) + timedelta(hours=1)
        scope = AccessTokenScope(
            basins=ExactMatch(self.name),
            streams=PrefixMatch("tenant/"),
            op_groups=OperationGroupPermissions(stream=Permission.READ_WRITE),
            ops=[Operation.LIST_STREAMS],
        )
        secret = await self.s2.issue_access_token(
            self.name, scope=scope, expires_at=expires_at, auto_prefix_streams=True
        )
        [listed] = (await self.s2.list_access_tokens(prefix=self.name)).items
        self.assertEqual((listed.expires_at, listed.auto_prefix_streams), (expires_at, True))
        self.assertEqual((listed.scope.basins, listed.scope.streams), (scope.basins, scope.streams))
        tenant = await self.user(secret)
        await tenant.basin(self.name).stream("x").append(batch("a"))
        names = [stream.name async for stream in tenant.basin(self.name).list_all_streams()]
        self.assertEqual(names, ["x"])
        names = [stream.name async for stream in self.s2.basin(self.name).list_all_streams()]
        self.assertEqual(names, ["tenant/x"])
        await self.refused("permission_denied", tenant.basin(self.name).delete_stream("x"))
        await self.refused("permission_denied", tenant.list_basins())
        await self.s2.revoke_access_token(self.name)
        await self.refused("authn", tenant.basin(self.name).stream("x").check_tail())

    async def test_records_are_encrypted_with_the_clients_key(self) -> None:
        for cipher in Encryption:
            name = f"{self.name[:30]}-{cipher.value}"
            await self.s2.create_basin(name, config=BasinConfig(stream_cipher=cipher, create_stream_on_append=True))
            basin, key = self.s2.basin(name), os.urandom(32)
            stream = basin.stream("s", encryption_key=key)
            await stream.append(batch("secret"))
            read = await stream.read(start=SeqNum(0))
            self.assertEqual([record.body for record in read.records], [b"secret"])
            other = basin.stream("s", encryption_key=os.urandom(32))
            await self.refused("decryption_failed", other.read(start=SeqNum(0)))
            await self.refused("bad_header", basin.stream("s").read(start=SeqNum(0)))

    async def test_what_was_used_is_told(self) -> None:
        await self.s2.create_basin(self.name, config=BasinConfig(create_stream_on_append=True))
        for _ in range(3):
            await self.s2.basin(self.name).stream("s").append(batch("a"))
        async with asyncio.timeout(60):
            appends = 0
            while appends < 3:
                await asyncio.sleep(0.2)
                now = int(time.time())
                metrics = await self.s2.basin_metrics(
                    self.name, set=BasinMetricSet.APPEND_OPS, start=now - 3600, end=now + 30
                )
                appends = sum(count for metric in metrics for _, count in metric.values)
        self.assertEqual(appends, 3)
        [active] = await self.s2.account_metrics(set=AccountMetricSet.ACTIVE_BASINS, start=now - 3600, end=now + 30)
        self.assertIn(self.name, active.values)

    async def test_each_cluster_is_a_location(self) -> None:
        locations, location = await self.s2.list_locations(), await self.s2.get_default_location()
        self.assertEqual(len(locations), int(os.environ.get("CLUSTERS", 1)))
        self.assertIn(location, locations)
        self.assertEqual(await self.s2.set_default_location(location.name), location)
        await self.refused("invalid", self.s2.set_default_location("aws:nowhere"))


if __name__ == "__main__":
    unittest.main()
