"""The guide's recipe, which makes each use of a pooled connection a read scope."""

from collections.abc import Callable
from contextlib import closing
from typing import Any

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

from support.polling import TIMEOUT
from support.running.doc_examples import blocks_of
from support.sql.local_read_checks import barriers_of_three_queries, exact_barriers

(RECIPE,) = (block.text for block in blocks_of("guides", "sqlalchemy.md") if "read_scope" in block.text)


def with_recipe(create: Callable[[str], Any], addr: str) -> Any:
    """Runs the recipe on an engine of this kind, in place of its own."""
    engine = create(f"raftify://{addr}?timeout={TIMEOUT}&local={addr}")
    lines = [line for line in RECIPE.splitlines() if not line.startswith("engine = ")]
    exec("\n".join(lines), {"engine": getattr(engine, "sync_engine", engine)})
    return engine


def barriers(session: Session) -> int | None:
    def execute(sql: str) -> Any:
        session.execute(sa.text(sql))
        return session.connection().connection.cursor()

    return barriers_of_three_queries(execute)


@pytest.mark.parametrize("end", [Session.commit, Session.close, Session.invalidate])
def test_each_transaction_of_a_session_takes_one_barrier(sql_addr: str, end: Callable[[Session], None]) -> None:
    engine = with_recipe(sa.create_engine, sql_addr)

    def transaction() -> int | None:
        try:
            return barriers(session)
        finally:
            end(session)

    # The second connection keeps the process's client open.
    with exact_barriers(), closing(engine.raw_connection()), Session(engine) as session:
        transaction()  # checks the local node
        assert [transaction(), transaction()] == [1, 1]
    engine.dispose()


async def test_the_recipe_works_for_an_asyncio_engine(sql_addr: str) -> None:
    engine = with_recipe(create_async_engine, sql_addr)

    async def transactions() -> list[int | None]:
        async with AsyncSession(engine) as session:
            counts = [await session.run_sync(barriers), await session.run_sync(barriers)]
            await session.commit()
            return [*counts, await session.run_sync(barriers)]

    with exact_barriers():
        await transactions()  # checks the local node
        assert await transactions() == [1, 0, 1]
    await engine.dispose()
