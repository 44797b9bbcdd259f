"""The names of streams. Everything that belongs to a user has one prefix."""

BASIN = "agent-example"


def home(user: str) -> str:
    return f"users/{user}/"


def chat_log(user: str, chat: str) -> str:
    """Questions, decisions and finished replies. The queue delivers it, because of its suffix."""
    return f"{home(user)}chats/{chat}.chat"


def answer(user: str, chat: str, turn: str) -> str:
    """The chunks of one answer, as the model produces them."""
    return f"{home(user)}answers/{chat}/{turn}"
