"""PostgreSQL has the orders, and Redis the queue of those that are not paid yet."""

import os
from contextlib import closing

import psycopg2
import redis
from psycopg2.extras import RealDictCursor

QUEUE = "unpaid"
ERRORS = (psycopg2.Error, redis.RedisError)

cache = redis.Redis.from_url(os.environ["REDIS_URL"], socket_timeout=10)


def query(statement, *values):
    """Run one statement in a new connection, and return its first row or None."""
    connection = psycopg2.connect(os.environ["DATABASE_URL"], connect_timeout=10)
    with closing(connection), connection, connection.cursor(cursor_factory=RealDictCursor) as cursor:
        cursor.execute(statement, values)
        return cursor.fetchone()
