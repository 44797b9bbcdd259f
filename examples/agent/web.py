"""The web server. It stores what users ask for, and keeps no state of its own."""

from pathlib import Path as FilePath
from typing import Annotated, Any

import names
import uvicorn
from fastapi import Body, Cookie, FastAPI, Path, Request
from fastapi.exceptions import RequestValidationError
from fastapi.responses import JSONResponse
from fastapi.staticfiles import StaticFiles
from millrace_client import Client, Gone

ANSWER_TTL_SECS = 7 * 86_400
LINK_SECS = 600

# An ID is part of a stream's name, so it must not contain a slash.
ID = r"^[A-Za-z0-9_-]{1,64}$"
Id = Annotated[str, Path(pattern=ID)]
# Anyone can send this cookie. Replace it with your sign-in.
User = Annotated[str, Cookie(pattern=ID)]


def create_app(streams: Client) -> FastAPI:
    app = FastAPI()

    @app.put("/chats/{chat}")
    async def open_chat(user: User, chat: Id) -> str:
        await streams.create(names.chat_log(user, chat))
        return await streams.link(names.chat_log(user, chat), expires_in_secs=LINK_SECS)

    @app.put("/chats/{chat}/{turn}")
    async def ask(user: User, chat: Id, turn: Id, text: Annotated[str, Body(embed=True, max_length=4000)]) -> None:
        await streams.create(names.answer(user, chat, turn), ttl_secs=ANSWER_TTL_SECS)
        # The page chooses the turn's ID, so it can repeat this request safely.
        await streams.append(names.chat_log(user, chat), {"ask": turn, "text": text}, key=f"ask/{turn}")

    @app.get("/answers/{chat}/{turn}")
    async def link_to_answer(user: User, chat: Id, turn: Id) -> str:
        return await streams.link(names.answer(user, chat, turn), expires_in_secs=LINK_SECS)

    @app.put("/chats/{chat}/{turn}/decision")
    async def decide(user: User, chat: Id, turn: Id, ok: Annotated[bool, Body(embed=True)]) -> None:
        # The first decision wins, also against the worker's timeout.
        await streams.append(names.chat_log(user, chat), {"decide": turn, "ok": ok}, key=f"decide/{turn}")

    @app.put("/chats/{chat}/{turn}/cancel")
    async def cancel(user: User, chat: Id, turn: Id) -> None:
        await streams.close(names.answer(user, chat, turn), {"type": "canceled"})
        await decide(user, chat, turn, False)  # wakes a turn that waits for approval

    @app.get("/chats")
    async def list_chats(user: User) -> list[dict[str, Any]]:
        logs = await streams.recent(f"{names.home(user)}chats/", limit=20)
        return [
            {"chat": FilePath(log).stem, "title": first.get("text", "")}
            for log in logs
            for first in await streams.read(log, first=1, missing_ok=True)
        ]

    @app.delete("/me")
    async def delete_account(user: User) -> None:
        # First disable the account in your database, so that no request creates another stream.
        await streams.delete_prefix(names.home(user))

    @app.exception_handler(Gone)
    async def not_found(_: Request, __: Gone) -> JSONResponse:
        return JSONResponse({"detail": "This conversation does not exist."}, 404)

    @app.exception_handler(RequestValidationError)
    async def invalid(_: Request, error: RequestValidationError) -> JSONResponse:
        # The default handler repeats the input, and fails if that has half an emoji.
        return JSONResponse({"detail": error.errors()[0]["msg"]}, 422)

    app.mount("/lib", StaticFiles(directory="node_modules/millrace-client/lib", check_dir=False))
    app.mount("/", StaticFiles(directory="public", html=True))
    return app


if __name__ == "__main__":
    uvicorn.run(create_app(Client.from_env(names.BASIN)), port=3000)
