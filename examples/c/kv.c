/*
 * A replicated key-value store with a line-based TCP protocol. Each process is one node.
 *
 *   kv ID DIRECTORY PORT ID=HOST:PORT [ID=HOST:PORT ...]
 *
 * ID is this node's id, DIRECTORY is its data directory, and PORT is its client port on 127.0.0.1. The remaining arguments are the
 * Raft addresses of all nodes, including this one. Send requests to any node, one per line:
 *
 *   put KEY VALUE  ->  ok INDEX
 *   get KEY        ->  value VALUE | none          (linearizable: sees every write acknowledged by any node)
 *   del KEY        ->  ok INDEX
 *   status         ->  one line of JSON
 *                  or  error NAME JSON
 *
 * Threading: raftify runs the state machine callbacks (apply, snapshot, restore) on its own thread. Everything else runs in one
 * poll() loop, which also watches the event queue's file descriptor. A mutex protects the store, which both threads use.
 */
#define _POSIX_C_SOURCE 200809L

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <netinet/in.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include <raftify.h>

enum { BUCKETS = 4096, MAX_CLIENTS = 64, MAX_LINE = 65536, MAX_NODES = 16, EVENTS = 64 };

/* ---- small helpers ---- */

static void *must(void *pointer) {
  if (pointer == NULL) {
    fputs("out of memory\n", stderr);
    exit(1);
  }
  return pointer;
}

static char *copy(const char *data, size_t len) {
  char *text = must(malloc(len + 1));
  if (len > 0) memcpy(text, data, len);
  text[len] = '\0';
  return text;
}

/* ---- the store: a hash table of strings ---- */

typedef struct pair {
  struct pair *next;
  char *key;
  char *value;
} pair;

typedef struct store {
  pthread_mutex_t mutex; /* held for writes, and for reads by the poll loop; only the state machine thread writes */
  pair *buckets[BUCKETS];
} store;

static pair **find(pair **buckets, const char *key) {
  uint32_t hash = 2166136261u;
  const char *c;
  pair **at;
  for (c = key; *c != '\0'; c++) hash = (hash ^ (uint8_t)*c) * 16777619u;
  for (at = &buckets[hash % BUCKETS]; *at != NULL; at = &(*at)->next)
    if (strcmp((*at)->key, key) == 0) break;
  return at;
}

/* Takes ownership of key and value. */
static void put(pair **buckets, char *key, char *value) {
  pair **at = find(buckets, key);
  if (*at == NULL) {
    *at = must(calloc(1, sizeof **at));
    (*at)->key = key;
  } else {
    free(key);
    free((*at)->value);
  }
  (*at)->value = value;
}

static void delete(pair **buckets, const char *key) {
  pair **at = find(buckets, key), *gone = *at;
  if (gone == NULL) return;
  *at = gone->next;
  free(gone->key);
  free(gone->value);
  free(gone);
}

static void clear(pair **buckets) {
  size_t i;
  for (i = 0; i < BUCKETS; i++)
    while (buckets[i] != NULL) delete(buckets, buckets[i]->key);
}

/* ---- state machine callbacks: raftify calls them in log order, never concurrently ---- */

/*
 * A parsed request: "put KEY VALUE", "get KEY" or "del KEY". A put or del line is also the replicated command, and a snapshot is a
 * list of put commands. The C, C++, Go, Java and Node.js examples share this format, so you can mix them in one cluster.
 */
typedef struct words {
  char verb; /* 'p', 'g' or 'd' */
  const char *key, *value;
  size_t key_len, value_len;
} words;

/* Returns true if the line is a valid request. The key and value in `w` then point into `line`. */
static bool parse(const char *line, size_t len, words *w) {
  const char *end = line + len, *blank;
  if (len < 5 || line[3] != ' ' || memchr(line, '\n', len) != NULL || memchr(line, '\0', len) != NULL) return false;
  w->verb = line[0];
  w->key = line + 4;
  blank = memchr(w->key, ' ', (size_t)(end - w->key));
  w->key_len = (size_t)((blank != NULL ? blank : end) - w->key);
  w->value = blank != NULL ? blank + 1 : end;
  w->value_len = (size_t)(end - w->value);
  if (w->key_len == 0) return false;
  if (memcmp(line, "put", 3) == 0) return blank != NULL;
  return blank == NULL && (memcmp(line, "get", 3) == 0 || memcmp(line, "del", 3) == 0);
}

static void change(pair **buckets, const words *w) {
  char *key = copy(w->key, w->key_len);
  if (w->verb == 'p') {
    put(buckets, key, copy(w->value, w->value_len));
  } else {
    delete(buckets, key);
    free(key);
  }
}

static int32_t machine_apply(void *user_data, const raftify_entry *entries, size_t count, const uint8_t *data,
                             raftify_results *results) {
  static const char malformed[] = "malformed command";
  store *kv = user_data;
  size_t i;
  pthread_mutex_lock(&kv->mutex);
  for (i = 0; i < count; i++) {
    words w;
    if (parse((const char *)data + entries[i].offset, entries[i].len, &w) && w.verb != 'g') {
      change(kv->buckets, &w);
    } else {
      /* Reject the command. This is deterministic, so every node rejects it. Returning nonzero would stop this node instead. */
      raftify_results_set(results, i, 1, (const uint8_t *)malformed, sizeof malformed - 1);
    }
  }
  pthread_mutex_unlock(&kv->mutex);
  return 0;
}

static int32_t write_text(raftify_snapshot_writer *writer, const char *text) {
  return raftify_snapshot_write(writer, (const uint8_t *)text, strlen(text)) != RAFTIFY_OK;
}

/* No lock is needed, because nothing writes to the store during this call. */
static int32_t machine_snapshot(void *user_data, raftify_snapshot_writer *writer) {
  store *kv = user_data;
  size_t i;
  for (i = 0; i < BUCKETS; i++) {
    const pair *p;
    for (p = kv->buckets[i]; p != NULL; p = p->next)
      if (write_text(writer, "put ") || write_text(writer, p->key) || write_text(writer, " ") || write_text(writer, p->value) ||
          write_text(writer, "\n"))
        return 1;
  }
  return 0;
}

/* Reads the whole snapshot into a buffer that the caller must free. Returns NULL on a read error. */
static char *read_all(raftify_snapshot_reader *reader, size_t *len) {
  size_t room = 1 << 16, n = 0;
  char *text = must(malloc(room));
  *len = 0;
  do {
    if (*len == room) text = must(realloc(text, room *= 2));
    if (raftify_snapshot_read(reader, (uint8_t *)text + *len, room - *len, &n) != RAFTIFY_OK) {
      free(text);
      return NULL;
    }
    *len += n;
  } while (n > 0);
  return text;
}

static int32_t machine_restore(void *user_data, raftify_snapshot_reader *reader) {
  store *kv = user_data;
  pair **buckets = must(calloc(BUCKETS, sizeof *buckets));
  size_t len = 0, at = 0;
  char *text = read_all(reader, &len);
  bool whole = text != NULL;
  while (whole && at < len) {
    const char *line = text + at, *end = memchr(line, '\n', len - at);
    words w;
    whole = end != NULL && parse(line, (size_t)(end - line), &w) && w.verb == 'p';
    if (whole) {
      change(buckets, &w);
      at = (size_t)(end + 1 - text);
    }
  }
  free(text);
  if (whole) {
    pthread_mutex_lock(&kv->mutex);
    clear(kv->buckets);
    memcpy(kv->buckets, buckets, BUCKETS * sizeof *buckets);
    pthread_mutex_unlock(&kv->mutex);
  } else {
    clear(buckets);
  }
  free(buckets);
  return whole ? 0 : 1;
}

/* ---- clients ---- */

typedef struct client {
  int fd; /* -1 if this slot is unused */
  /* The token of the pending request, or 0 if there is none. The next line is not processed until it completes. */
  uint64_t token;
  /* For a get: the key to look up when raftify_read completes. */
  char *key;
  char in[MAX_LINE];
  size_t in_len;
  char *out;
  size_t out_len;
} client;

typedef struct server {
  store kv;
  raftify_node *node;
  raftify_queue *queue;
  client clients[MAX_CLIENTS];
  uint64_t last_token;
  bool closing;
  bool closed;
  bool failed;
} server;

static void drop(client *c) {
  close(c->fd);
  free(c->key);
  free(c->out);
  memset(c, 0, sizeof *c);
  c->fd = -1;
}

static void flush(client *c) {
  while (c->out_len > 0) {
    ssize_t n = send(c->fd, c->out, c->out_len, 0);
    if (n < 0 && errno == EINTR) continue;
    if (n < 0 && (errno == EAGAIN || errno == EWOULDBLOCK)) return;
    if (n < 0) {
      drop(c);
      return;
    }
    c->out_len -= (size_t)n;
    memmove(c->out, c->out + n, c->out_len);
  }
}

/* Appends the line "WORD REST" to the output buffer. Either part may be empty. */
static void reply(client *c, const char *word, const char *rest, size_t rest_len) {
  size_t word_len = strlen(word), i;
  char *to;
  c->out = must(realloc(c->out, c->out_len + word_len + rest_len + 2));
  to = c->out + c->out_len;
  memcpy(to, word, word_len);
  to += word_len;
  if (word_len > 0 && rest_len > 0) *to++ = ' ';
  for (i = 0; i < rest_len; i++) *to++ = rest[i] == '\n' ? ' ' : rest[i];
  *to++ = '\n';
  c->out_len = (size_t)(to - c->out);
}

static void reply_error(client *c, raftify_status status, const char *json) {
  char word[64];
  snprintf(word, sizeof word, "error %s", raftify_status_name(status));
  reply(c, word, json, strlen(json));
}

/* If raftify rejected the request, no completion will follow, so reply with the error now and free it. */
static void submitted(client *c, raftify_status status, raftify_error **error) {
  if (status == RAFTIFY_OK) return;
  c->token = 0;
  reply_error(c, status, raftify_error_json(*error));
  raftify_error_free(*error);
}

static const char USE[] = "use: put KEY VALUE, get KEY, del KEY, status";

static void request(server *s, client *c, const char *line, size_t len) {
  raftify_error *error = NULL;
  words w;
  if (len == 6 && memcmp(line, "status", len) == 0) {
    char *text = NULL;
    size_t text_len = 0;
    raftify_status status = raftify_node_status(s->node, &text, &text_len, &error);
    if (status == RAFTIFY_OK) reply(c, "", text, text_len);
    raftify_string_free(text);
    submitted(c, status, &error);
    return;
  }
  if (!parse(line, len, &w)) {
    reply(c, "error", USE, sizeof USE - 1);
    return;
  }
  /* Register the token before submitting the request. The completion carries the same token. */
  c->token = ++s->last_token;
  if (w.verb == 'g') {
    c->key = copy(w.key, w.key_len);
    submitted(c, raftify_read(s->node, c->token, RAFTIFY_TIMEOUT_DEFAULT, &error), &error);
  } else {
    submitted(c, raftify_propose(s->node, c->token, (const uint8_t *)line, len, RAFTIFY_TIMEOUT_DEFAULT, &error), &error);
  }
}

/* Processes buffered request lines one at a time, each after the previous response has been sent. */
static void serve(server *s, client *c) {
  while (c->fd >= 0 && c->token == 0 && c->out_len == 0 && !s->closing) {
    char *end = memchr(c->in, '\n', c->in_len);
    size_t len, text;
    if (end == NULL) return;
    text = (size_t)(end - c->in);
    len = text + 1;
    if (text > 0 && c->in[text - 1] == '\r') text--;
    free(c->key);
    c->key = NULL;
    request(s, c, c->in, text);
    c->in_len -= len;
    memmove(c->in, c->in + len, c->in_len);
    flush(c);
  }
}

static void receive(server *s, client *c) {
  ssize_t n = recv(c->fd, c->in + c->in_len, sizeof c->in - c->in_len, 0);
  if (n < 0 && (errno == EINTR || errno == EAGAIN || errno == EWOULDBLOCK)) return;
  if (n <= 0) {
    drop(c); /* disconnecting does not cancel a submitted request */
    return;
  }
  c->in_len += (size_t)n;
  serve(s, c);
  if (c->fd >= 0 && c->in_len == sizeof c->in && memchr(c->in, '\n', c->in_len) == NULL) drop(c); /* line too long */
}

/* ---- events from raftify ---- */

static void completed(server *s, const raftify_event *e) {
  client *c;
  for (c = s->clients; c < s->clients + MAX_CLIENTS && (c->fd < 0 || c->token != e->token); c++) continue;
  if (c == s->clients + MAX_CLIENTS) return; /* the client has disconnected */
  if (e->status != RAFTIFY_OK) {
    /* data is the error as JSON: its name, its message, and whether the command was committed despite the error. */
    char *json = copy((const char *)e->data, e->len);
    reply_error(c, e->status, json);
    free(json);
  } else if (c->key != NULL) {
    pair *p;
    pthread_mutex_lock(&s->kv.mutex);
    p = *find(s->kv.buckets, c->key);
    if (p == NULL) reply(c, "none", "", 0);
    else reply(c, "value", p->value, strlen(p->value));
    pthread_mutex_unlock(&s->kv.mutex);
  } else {
    char index[32];
    snprintf(index, sizeof index, "%" PRIu64, e->index);
    reply(c, "ok", index, strlen(index));
  }
  c->token = 0;
  flush(c);
  serve(s, c);
}

static void drain(server *s) {
  raftify_event events[EVENTS];
  size_t n = raftify_queue_drain(s->queue, events, EVENTS), i;
  /* If more events remain in the queue, its descriptor stays readable and the next poll() returns immediately. */
  for (i = 0; i < n; i++) {
    const raftify_event *e = &events[i];
    switch (e->kind) {
      case RAFTIFY_EVENT_COMPLETION:
        if (e->token == 0) {
          printf("ready %.*s\n", (int)e->len, (const char *)e->data);
          fflush(stdout);
        } else {
          completed(s, e);
        }
        break;
      case RAFTIFY_EVENT_CLOSED:
        s->closed = true;
        s->failed = e->status != RAFTIFY_OK;
        if (s->failed) fprintf(stderr, "the node has ended: %.*s\n", (int)e->len, (const char *)e->data);
        break;
      default: /* notices and log lines */
        fprintf(stderr, "%.*s\n", (int)e->len, (const char *)e->data);
    }
  }
}

/* ---- startup, event loop and shutdown ---- */

static int stop_pipe[2];

static void on_signal(int) {
  if (write(stop_pipe[1], "x", 1) < 0) return; /* the pipe is full, so a shutdown is already pending */
}

static void fail(const char *what) {
  perror(what);
  exit(1);
}

static void unblock(int fd) {
  if (fcntl(fd, F_SETFL, O_NONBLOCK) != 0 || fcntl(fd, F_SETFD, FD_CLOEXEC) != 0) fail("fcntl");
}

static int listen_on(uint16_t port) {
  struct sockaddr_in address;
  int one = 1, fd = socket(AF_INET, SOCK_STREAM, 0);
  memset(&address, 0, sizeof address);
  address.sin_family = AF_INET;
  address.sin_port = htons(port);
  address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
  if (fd < 0 || setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &one, sizeof one) != 0 ||
      bind(fd, (struct sockaddr *)&address, sizeof address) != 0 || listen(fd, 16) != 0) {
    fprintf(stderr, "cannot listen on 127.0.0.1:%d: %s; take another port\n", port, strerror(errno));
    exit(1);
  }
  unblock(fd);
  return fd;
}

static void welcome(server *s, int listener) {
  client *c;
  int fd = accept(listener, NULL, NULL);
  if (fd < 0) return;
  unblock(fd);
  for (c = s->clients; c < s->clients + MAX_CLIENTS && c->fd >= 0; c++) continue;
  if (c == s->clients + MAX_CLIENTS) close(fd);
  else c->fd = fd;
}

/* Runs one iteration of the event loop: waits in poll(), then handles the descriptors that are ready. */
static void turn(server *s, int listener) {
  struct pollfd polled[3 + MAX_CLIENTS];
  size_t i;
  polled[0].fd = raftify_queue_fd(s->queue);
  polled[1].fd = s->closing ? -1 : stop_pipe[0];
  polled[2].fd = s->closing ? -1 : listener;
  for (i = 0; i < 3; i++) polled[i].events = POLLIN;
  for (i = 0; i < MAX_CLIENTS; i++) {
    const client *c = &s->clients[i];
    polled[3 + i].fd = c->fd;
    /* Backpressure: do not read from a client that has a pending request or an unsent response. This bounds memory use. */
    polled[3 + i].events = (short)(c->out_len > 0 ? POLLOUT : c->token == 0 && !s->closing ? POLLIN : 0);
  }
  if (poll(polled, 3 + MAX_CLIENTS, -1) < 0) {
    if (errno != EINTR) fail("poll");
    return;
  }
  for (i = 0; i < MAX_CLIENTS; i++) {
    client *c = &s->clients[i];
    short seen = polled[3 + i].revents;
    if (c->fd < 0 || c->fd != polled[3 + i].fd) continue;
    if (seen & POLLOUT) {
      flush(c);
      serve(s, c);
    }
    if (c->fd >= 0 && seen & POLLIN) receive(s, c);
    else if (c->fd >= 0 && seen & (POLLHUP | POLLERR | POLLNVAL)) drop(c);
  }
  if (polled[2].revents & POLLIN) welcome(s, listener);
  if (polled[1].revents & POLLIN) {
    s->closing = true;
    raftify_node_close(s->node, RAFTIFY_TIMEOUT_DEFAULT); /* asynchronous: RAFTIFY_EVENT_CLOSED follows when the node has stopped */
  }
  if (polled[0].revents & POLLIN) drain(s);
}

/*
 * Exits on failure. It takes the address of `error` because C evaluates arguments in an unspecified order: check(f(&error), error)
 * could read `error` before f sets it.
 */
static void check(raftify_status status, raftify_error **error) {
  if (status == RAFTIFY_OK) return;
  fprintf(stderr, "%s: %s\n", raftify_status_name(status), raftify_error_message(*error));
  exit(1);
}

static void set(raftify_config *config, const char *name, const char *value) {
  raftify_error *error = NULL;
  check(raftify_config_set(config, name, strlen(name), value, strlen(value), &error), &error);
}

static uint64_t number(const char *text, uint64_t most) {
  char *end;
  unsigned long long n = strtoull(text, &end, 10);
  if (end == text || n == 0 || n > most || (*end != '\0' && *end != '=')) {
    fprintf(stderr, "%s is not a number from 1 to %" PRIu64 "\n", text, most);
    exit(2);
  }
  return n;
}

int main(int argc, char **argv) {
  static server s; /* static: zero-initialized, and too large for a small stack */
  raftify_peer peers[MAX_NODES];
  raftify_config *config;
  raftify_runtime *runtime = NULL;
  raftify_error *error = NULL;
  raftify_machine machine;
  const raftify_peer *self = NULL;
  struct sigaction action;
  uint64_t id;
  size_t peer_count = 0, i;
  int listener, arg;

  if (argc < 5 || argc > 4 + MAX_NODES) {
    fprintf(stderr, "use: %s ID DIRECTORY PORT ID=HOST:PORT [ID=HOST:PORT ...]\n", argv[0]);
    return 2;
  }
  if (raftify_abi_version() != RAFTIFY_ABI_VERSION) {
    fprintf(stderr, "the library has ABI %" PRIu32 ", this program was made for %d\n", raftify_abi_version(), RAFTIFY_ABI_VERSION);
    return 1;
  }
  id = number(argv[1], UINT32_MAX);
  for (arg = 4; arg < argc; arg++, peer_count++) {
    const char *addr = strchr(argv[arg], '=');
    if (addr == NULL) {
      fprintf(stderr, "%s is not ID=HOST:PORT\n", argv[arg]);
      return 2;
    }
    peers[peer_count].id = number(argv[arg], UINT32_MAX);
    peers[peer_count].addr = addr + 1;
    peers[peer_count].addr_len = strlen(addr + 1);
    if (peers[peer_count].id == id) self = &peers[peer_count];
  }
  if (self == NULL) {
    fprintf(stderr, "the cluster has no address for node %" PRIu64 "\n", id);
    return 2;
  }

  for (i = 0; i < MAX_CLIENTS; i++) s.clients[i].fd = -1;
  pthread_mutex_init(&s.kv.mutex, NULL);
  listener = listen_on((uint16_t)number(argv[3], 65535));
  if (pipe(stop_pipe) != 0) fail("pipe");
  unblock(stop_pipe[0]);
  unblock(stop_pipe[1]);
  memset(&action, 0, sizeof action);
  action.sa_handler = on_signal;
  sigaction(SIGTERM, &action, NULL);
  sigaction(SIGINT, &action, NULL);
  action.sa_handler = SIG_IGN; /* make send() fail with EPIPE if the client has disconnected */
  sigaction(SIGPIPE, &action, NULL);

  config = must(raftify_config_new());
  set(config, "log_dir", argv[2]);
  set(config, "log_level", "warning");
  check(raftify_runtime_new(&runtime, &error), &error);
  check(raftify_queue_new(RAFTIFY_WAKE_FD, NULL, NULL, NULL, &s.queue, &error), &error);
  memset(&machine, 0, sizeof machine);
  machine.struct_size = sizeof machine;
  machine.user_data = &s.kv;
  machine.apply = machine_apply;
  machine.snapshot = machine_snapshot;
  machine.restore = machine_restore;
  check(raftify_node_start(runtime, s.queue, config, id, self->addr, self->addr_len, peers, peer_count, 1, &machine, &s.node,
                           &error),
        &error);
  raftify_config_free(config);

  while (!s.closed) turn(&s, listener);

  raftify_node_free(s.node);
  raftify_queue_free(s.queue);
  raftify_runtime_free(runtime);
  for (i = 0; i < MAX_CLIENTS; i++)
    if (s.clients[i].fd >= 0) drop(&s.clients[i]);
  clear(s.kv.buckets);
  pthread_mutex_destroy(&s.kv.mutex);
  close(listener);
  return s.failed ? 1 : 0;
}
