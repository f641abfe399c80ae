/*
 * Runs many concurrent client processes against one cluster. Each keeps some proposals in flight, and the spread of
 * their answers shows whether the cluster serves them fairly. Some can be paused midway: they then read nothing and
 * are not counted. Prints the results as one line of JSON.
 */
#define _DEFAULT_SOURCE

#include <inttypes.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>

#include <raftify.h>

#include "common.h"

enum { EVENTS = 256, PAYLOAD = 128, PATIENCE_MS = 120000 };

/* What a process tells. Only that process writes it. */
typedef struct report {
  volatile int ready;
  volatile uint64_t answers, errors;
  volatile double longest;
} report;

typedef struct board {
  volatile int over;
  report of[];
} board;

typedef struct client {
  raftify_client *raft;
  raftify_queue *queue;
  report *mine;
  double *since; /* when the proposal with this token was sent */
  int closed;
} client;

static void propose(client *c, uint64_t token) {
  uint8_t command[PAYLOAD];
  raftify_error *error = NULL;
  memset(command, 7, sizeof command);
  memcpy(command, &token, sizeof token);
  c->since[token] = clock_now();
  if (raftify_client_propose(c->raft, token, command, sizeof command, PATIENCE_MS, &error) != RAFTIFY_OK)
    die("propose", error);
}

/* Takes the answers that are there. `again`: each makes room for the next proposal. */
static size_t take(client *c, int again) {
  raftify_event events[EVENTS];
  size_t i, n, answers = 0;
  /* Waits that are short would cost more than the proposals, with so many processes. */
  raftify_queue_wait(c->queue, 500);
  while ((n = raftify_queue_drain(c->queue, events, EVENTS)) > 0) {
    for (i = 0; i < n; i++) {
      double took;
      if (events[i].kind == RAFTIFY_EVENT_CLOSED) c->closed = 1;
      if (events[i].kind != RAFTIFY_EVENT_COMPLETION) continue;
      answers++;
      if (!again) continue;
      took = clock_now() - c->since[events[i].token];
      if (events[i].status == RAFTIFY_OK)
        c->mine->answers++;
      else if (c->mine->errors++ == 0)
        fprintf(stderr, "%.*s\n", (int)events[i].len, (const char *)events[i].data);
      if (took > c->mine->longest) c->mine->longest = took;
      propose(c, events[i].token);
    }
  }
  return answers;
}

/* `gate` is a pipe that is closed when all are ready. */
static void serve(board *all, report *mine, int gate, const char *addrs, size_t inflight) {
  client c;
  raftify_runtime *runtime = NULL;
  raftify_error *error = NULL;
  uint64_t token;
  memset(&c, 0, sizeof c);
  c.mine = mine;
  c.since = must(calloc(inflight + 1, sizeof *c.since));
  if (raftify_runtime_new(&runtime, &error) != RAFTIFY_OK) die("runtime", error);
  if (raftify_queue_new(RAFTIFY_WAKE_NONE, NULL, NULL, NULL, &c.queue, &error) != RAFTIFY_OK) die("queue", error);
  if (raftify_client_new(runtime, c.queue, addrs, strlen(addrs), &c.raft, &error) != RAFTIFY_OK) die("client", error);
  propose(&c, 1);
  while (take(&c, 0) == 0) continue;
  mine->ready = 1;
  while (read(gate, &token, 1) > 0) continue;
  for (token = 1; token <= inflight; token++) propose(&c, token);
  while (!all->over) take(&c, 1);
  raftify_client_free(c.raft);
  while (!c.closed) take(&c, 0);
  raftify_queue_free(c.queue);
  raftify_runtime_free(runtime);
  free(c.since);
}

static int by_size(const void *one, const void *other) {
  uint64_t a = *(const uint64_t *)one, b = *(const uint64_t *)other;
  return (a > b) - (a < b);
}

int main(int argc, char **argv) {
  size_t clients = 1000, inflight = 1, paused = 0, i, failed = 0, ready;
  const char *addrs = NULL;
  double seconds = 5, begun, longest = 0;
  uint64_t total = 0, errors = 0, *answers;
  board *all;
  pid_t *children;
  int gate[2];
  for (i = 1; i + 1 < (size_t)argc; i += 2) {
    if (strcmp(argv[i], "--clients") == 0) clients = strtoull(argv[i + 1], NULL, 10);
    if (strcmp(argv[i], "--inflight") == 0) inflight = strtoull(argv[i + 1], NULL, 10);
    if (strcmp(argv[i], "--paused") == 0) paused = strtoull(argv[i + 1], NULL, 10);
    if (strcmp(argv[i], "--seconds") == 0) seconds = strtod(argv[i + 1], NULL);
    if (strcmp(argv[i], "--addrs") == 0) addrs = argv[i + 1];
  }
  if (addrs == NULL || inflight == 0 || paused >= clients) {
    fprintf(stderr, "usage: clients --addrs HOST:PORT,... [--clients N] [--inflight N] [--paused N] [--seconds S]\n");
    return 2;
  }
  all = mmap(NULL, sizeof *all + clients * sizeof *all->of, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
  if (all == MAP_FAILED) die("out of memory", NULL);
  children = must(calloc(clients, sizeof *children));
  answers = must(calloc(clients, sizeof *answers));
  if (pipe(gate) != 0) die("a pipe", NULL);
  begun = clock_now();
  for (i = 0; i < clients; i++) {
    children[i] = fork();
    if (children[i] < 0) die("fork", NULL);
    if (children[i] == 0) {
      /* The nodes come first, as if they had a machine of their own. */
      if (nice(10) == -1) perror("nice");
      close(gate[1]);
      serve(all, &all->of[i], gate[0], addrs, inflight);
      exit(0);
    }
  }
  do {
    usleep(10000);
    for (i = 0, ready = 0; i < clients; i++) ready += (size_t)all->of[i].ready;
  } while (ready < clients && clock_now() - begun < PATIENCE_MS / 1e3);
  begun = clock_now() - begun;
  close(gate[1]);
  for (i = 0; i < paused; i++) kill(children[i], SIGSTOP);
  usleep((useconds_t)(seconds * 1e6));
  for (i = paused; i < clients; i++) {
    answers[i - paused] = all->of[i].answers;
    total += all->of[i].answers;
    errors += all->of[i].errors;
    if (all->of[i].longest > longest) longest = all->of[i].longest;
  }
  all->over = 1;
  for (i = 0; i < clients; i++) {
    int status = 0;
    kill(children[i], SIGCONT);
    if (waitpid(children[i], &status, 0) != children[i] || status != 0) failed++;
  }
  qsort(answers, clients - paused, sizeof *answers, by_size);
  printf("{\"clients\":%zu,\"connected\":%zu,\"connected_s\":%.2f,\"answers_a_second\":%.0f,\"fewest\":%" PRIu64
         ",\"median\":%" PRIu64 ",\"most\":%" PRIu64 ",\"errors\":%" PRIu64 ",\"longest_ms\":%.0f,\"failed\":%zu}\n",
         clients, ready, begun, (double)total / seconds, answers[0], answers[(clients - paused) / 2],
         answers[clients - paused - 1], errors, longest * 1e3, failed);
  return failed == 0 && ready == clients ? 0 : 1;
}
