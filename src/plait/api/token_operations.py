"""`plait api token`."""

import time
from typing import TypedDict

import click

from plait.api.access import tokens
from plait.api.access.tokens import Caller, Role, Token
from plait.intent.cluster.silent_hosts import utc_text
from plait.model.spelling import seconds_text
from plait.operations.lists import Listing, ListOf, list_options, row_by_row
from plait.operations.operation import DEFAULT_PROJECT, Context, Operations, UsageError
from plait.operations.parameters import SECONDS, OneOf
from plait.operations.results import Columns, Result, deleted
from plait.store import keys

_LONGEST_S = 3650 * 86400


class TokenRow(TypedDict):
    """A token. `scope` is its project; null means all projects and the cluster."""

    name: str
    role: str
    scope: str | None
    expires: str | None


class NewToken(TokenRow):
    """A new token with its secret, which is shown only once."""

    token: str


token = Operations("api token", "Manage API tokens. Every request to the API's TCP port needs one.")


@token.operation(
    "create",
    "plait api token create ci --role member --project shop --lasts 90d",
    "plait api token create wall --role reader --all-projects",
)
@click.argument("name")
@click.option(
    "--role",
    type=OneOf(Role),
    required=True,
    help="An admin may do everything, a member may change one project, and a reader may read it.",
)
@click.option("-A", "--all-projects", is_flag=True, help="Let a reader see all projects, and the hosts.")
@click.option(
    "--lasts",
    "lasts_s",
    type=SECONDS,
    help="Lifetime of the token, like 12h or 90d [default: until deleted].",
)
async def create(
    context: Context, name: str, *, role: str, all_projects: bool, lasts_s: float | None
) -> Result[NewToken]:
    """Create a token, and print it. The store keeps only its hash."""
    if all_projects and role == Role.MEMBER:
        raise UsageError("a member has one project", "leave --all-projects out, or choose --role admin")
    if role == Role.ADMIN and context.project != DEFAULT_PROJECT and not all_projects:
        raise UsageError(
            f"an admin has all projects, not only {context.project!r}",
            "choose --role member, or add --all-projects",
        )
    if lasts_s is not None and not 0 < lasts_s <= _LONGEST_S:
        raise UsageError(
            f"a token can't last {seconds_text(lasts_s)}", "choose 1s to 3650d, or leave --lasts out"
        )
    caller = Caller(name, Role(role), None if all_projects or role == Role.ADMIN else context.project)
    expires_at = None if lasts_s is None else time.time() + lasts_s
    made, text = await tokens.create(context.store, caller, expires_at=expires_at)
    return Result(NewToken(**_row(made), token=text), [text], "token")


@token.operation("list", "plait api token list", only_reads_store=True)
@list_options(
    ListOf(
        TokenRow,
        Columns(("name", "role", "scope", "expires")),
        key=("name",),
        in_short=lambda row: {**row, "scope": row["scope"] or "(all projects)"},
    )
)
async def list_(listed: Listing) -> Result[list[TokenRow]]:
    """List all tokens."""
    return await listed.read(
        lambda store, _: tokens.every(store),
        lambda walk: walk.records(Token, keys.API_TOKENS),
        row_by_row(_row),
    )


@token.operation("delete", "plait api token delete ci")
@click.argument("name")
async def delete(context: Context, name: str) -> Result[list[TokenRow]]:
    """Delete a token. Its streams end at once."""
    return deleted("token", [_row(await tokens.delete(context.store, name))])


def _row(token: Token) -> TokenRow:
    return TokenRow(
        name=token.name, role=str(token.role), scope=token.project, expires=utc_text(token.expires_at)
    )
