/*
 * The bundled SQLite, for the Python package. This header is private: it is not installed, and may change in any
 * release. The requests and replies are MessagePack, and are listed in sqlite/src/sql/requests.rs.
 */
#ifndef RAFTIFY_SQL_H
#define RAFTIFY_SQL_H

#include <stddef.h>
#include <stdint.h>

typedef struct raftify_sql_bytes {
  const char *data;
  size_t len;
} raftify_sql_bytes;

/* Calls a user's function. The reply must stay valid until the next callback on this thread, or the end of the call. */
typedef void (*raftify_sql_callback)(const char *request, size_t len, raftify_sql_bytes *reply);

/*
 * Runs a request on the calling thread. Returns 0 if `reply` has its result, and 1 if `reply` describes its failure.
 * `callback` may be NULL if no connection has user-defined functions.
 */
int32_t raftify_sql_call(const char *request, size_t len, raftify_sql_callback callback, raftify_sql_bytes *reply);

/* Frees the bytes of a reply. */
void raftify_sql_free(raftify_sql_bytes *reply);

#endif
