/*
 * A node of one in C: what it knows of the library is the header that it is compiled with. Run twice in the same directory, it finds again
 * what it had. Prints "whole" if all was as the header says.
 *
 *   one_node DIRECTORY HOST:PORT
 */
#include <raftify.h>

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define CHECK(holds) ((holds) ? (void)0 : broken(__LINE__, #holds))
#define OK(call) checked(__LINE__, call, &error)

static void broken(int line, const char *what) {
  fprintf(stderr, "line %d: not so: %s\n", line, what);
  exit(1);
}

static void checked(int line, raftify_status status, raftify_error **error) {
  if (status == RAFTIFY_OK) return;
  fprintf(stderr, "line %d: %s: %s\n", line, raftify_status_name(status), raftify_error_json(*error));
  exit(1);
}

/* ---- numbers ---- */

#define AT(type, field) offsetof(type, field)

static void check_layout(uint32_t which, const size_t *mine, size_t count) {
  size_t theirs[16], i;
  CHECK(raftify_struct_layout(which, theirs, 16) >= count);
  for (i = 0; i < count; i++) CHECK(theirs[i] == mine[i]);
}

/* What this program was compiled with is what the library reads and writes. (Of raftify_machine the size is said in each object.) */
static void check_layouts(void) {
  const size_t event[] = {sizeof(raftify_event),       AT(raftify_event, token), AT(raftify_event, index), AT(raftify_event, term),
                          AT(raftify_event, data),     AT(raftify_event, len),   AT(raftify_event, source), AT(raftify_event, kind),
                          AT(raftify_event, status),   AT(raftify_event, count)};
  const size_t entry[] = {sizeof(raftify_entry),      AT(raftify_entry, index), AT(raftify_entry, term),   AT(raftify_entry, time_us),
                          AT(raftify_entry, offset),  AT(raftify_entry, len),   AT(raftify_entry, wanted), AT(raftify_entry, token)};
  const size_t proposal[] = {sizeof(raftify_proposal), AT(raftify_proposal, token), AT(raftify_proposal, data), AT(raftify_proposal, len)};
  const size_t peer[] = {sizeof(raftify_peer), AT(raftify_peer, id), AT(raftify_peer, addr), AT(raftify_peer, addr_len)};
  const size_t change[] = {sizeof(raftify_member_change),   AT(raftify_member_change, kind), AT(raftify_member_change, reserved),
                           AT(raftify_member_change, id),   AT(raftify_member_change, addr), AT(raftify_member_change, addr_len)};
  const size_t outcome[] = {sizeof(raftify_outcome),    AT(raftify_outcome, index),  AT(raftify_outcome, data),
                            AT(raftify_outcome, len),   AT(raftify_outcome, failed), AT(raftify_outcome, reserved)};
#define LAYOUT(which, mine) check_layout(which, mine, sizeof mine / sizeof *mine)
  LAYOUT(0, event);
  LAYOUT(1, entry);
  LAYOUT(2, proposal);
  LAYOUT(3, peer);
  LAYOUT(4, change);
  LAYOUT(6, outcome);
}

static void check_names(void) {
  static const struct {
    int32_t status;
    const char *name;
  } known[] = {{RAFTIFY_OK, "ok"},
               {RAFTIFY_ERR_INVALID_CONFIG, "InvalidConfig"},
               {RAFTIFY_ERR_INVALID_ARGUMENT, "InvalidArgument"},
               {RAFTIFY_ERR_NOT_LEADER, "NotLeader"},
               {RAFTIFY_ERR_NO_LEADER, "NoLeader"},
               {RAFTIFY_ERR_OVERLOADED, "Overloaded"},
               {RAFTIFY_ERR_PROPOSAL_TOO_LARGE, "ProposalTooLarge"},
               {RAFTIFY_ERR_LEADERSHIP_LOST, "LeadershipLost"},
               {RAFTIFY_ERR_TIMEOUT, "Timeout"},
               {RAFTIFY_ERR_APPLY_FAILED, "ApplyFailed"},
               {RAFTIFY_ERR_RESULT_LOST, "ResultLost"},
               {RAFTIFY_ERR_SNAPSHOT_FAILED, "SnapshotFailed"},
               {RAFTIFY_ERR_STATE_DIVERGED, "StateDiverged"},
               {RAFTIFY_ERR_MEMBERSHIP, "Membership"},
               {RAFTIFY_ERR_REMOVED, "Removed"},
               {RAFTIFY_ERR_STORAGE, "Storage"},
               {RAFTIFY_ERR_DISK_FULL, "DiskFull"},
               {RAFTIFY_ERR_CORRUPT_DATA, "CorruptData"},
               {RAFTIFY_ERR_WRONG_DIRECTORY, "WrongDirectory"},
               {RAFTIFY_ERR_DIRECTORY_IN_USE, "DirectoryInUse"},
               {RAFTIFY_ERR_FORMAT_TOO_NEW, "FormatTooNew"},
               {RAFTIFY_ERR_CONNECTION_FAILED, "ConnectionFailed"},
               {RAFTIFY_ERR_TLS, "Tls"},
               {RAFTIFY_ERR_CLUSTER_MISMATCH, "ClusterMismatch"},
               {RAFTIFY_ERR_CLOSED, "Closed"},
               {RAFTIFY_ERR_FORKED, "Forked"},
               {RAFTIFY_ERR_INTERNAL, "Internal"},
               {RAFTIFY_ERR_REENTRANT, "Reentrant"},
               {RAFTIFY_ERR_MACHINE_FAILED, "MachineFailed"},
               {RAFTIFY_ERR_SESSION_EXPIRED, "SessionExpired"}};
  size_t i;
  for (i = 0; i < sizeof known / sizeof *known; i++) CHECK(strcmp(raftify_status_name(known[i].status), known[i].name) == 0);
}

/* ---- the state machine: how many commands there were, and their bytes summed up ---- */

typedef struct {
  uint64_t commands, sum;
} state;

static int32_t apply(void *user_data, const raftify_entry *entries, size_t count, const uint8_t *data, raftify_results *results) {
  static const char refused[] = "ValueError: an empty command";
  state *all = user_data;
  size_t i, j;
  for (i = 0; i < count; i++) {
    if (entries[i].len == 0) {
      CHECK(raftify_results_set(results, i, 1, (const uint8_t *)refused, sizeof refused - 1) == RAFTIFY_OK);
      continue;
    }
    all->commands++;
    for (j = 0; j < entries[i].len; j++) all->sum += data[entries[i].offset + j];
    CHECK(raftify_results_set(results, i, 0, (const uint8_t *)&all->sum, sizeof all->sum) == RAFTIFY_OK);
  }
  return 0;
}

static int32_t snapshot(void *user_data, raftify_snapshot_writer *writer) {
  return raftify_snapshot_write(writer, user_data, sizeof(state)) != RAFTIFY_OK;
}

static int32_t restore(void *user_data, raftify_snapshot_reader *reader) {
  size_t n = 0;
  return raftify_snapshot_read(reader, user_data, sizeof(state), &n) != RAFTIFY_OK || n != sizeof(state);
}

/* ---- answers ---- */

/* The answer to a request of that token; 0: the node listens. Its data lives until the next call. */
static raftify_event answer(raftify_queue *queue, uint64_t token, int32_t status) {
  raftify_event event;
  for (;;) {
    CHECK(raftify_queue_wait(queue, 60000) == RAFTIFY_OK);
    if (raftify_queue_drain(queue, &event, 1) == 0) continue;
    CHECK(event.kind != RAFTIFY_EVENT_CLOSED);
    if (event.kind != RAFTIFY_EVENT_COMPLETION || event.token != token) continue;
    if (event.status != status) fprintf(stderr, "%.*s\n", (int)event.len, (const char *)event.data);
    CHECK(event.status == status);
    return event;
  }
}

static uint64_t number_in(const raftify_event *event) {
  uint64_t number;
  CHECK(event->len == sizeof number);
  memcpy(&number, event->data, sizeof number);
  return number;
}

/* ---- the program ---- */

static void set(raftify_config *config, const char *name, const char *value) {
  raftify_error *error = NULL;
  OK(raftify_config_set(config, name, strlen(name), value, strlen(value), &error));
}

/* Every setting there was, with a value that is right for it. */
static void set_all(raftify_config *config) {
  static const char *const settings[][2] = {
      {"cluster_id", "default"},         {"initial_learners", ""},          {"log_engine", "segment"},
      {"hung_write", "30"},              {"request_timeout", "30"},         {"conf_change_request_timeout", "30"},
      {"max_proposal_size", "1000000"},  {"max_pending_proposals", "1000"}, {"max_pending_bytes", "10000000"},
      {"max_unapplied_entries", "1000"}, {"snapshot_entries", "1000"},      {"snapshot_bytes", "0"},
      {"snapshot_interval", "3600"},     {"trailing_entries", "10"},        {"verify_results", "true"},
      {"terminate_on_remove", "false"},  {"tick_interval", "0.05"},         {"election_tick", "10"},
      {"heartbeat_tick", "2"},           {"min_election_tick", "0"},        {"max_election_tick", "0"},
      {"check_quorum", "true"},          {"pre_vote", "true"},              {"priority", "0"},
      {"max_size_per_msg", "1048576"},   {"max_inflight_msgs", "256"},      {"max_inflight_bytes", "67108864"},
      {"max_uncommitted_size", "1000000"}, {"log_level", "warning"},          {"session", "true"},
      {"max_committed_size_per_ready", "16777216"}};
  size_t i;
  for (i = 0; i < sizeof settings / sizeof *settings; i++) set(config, settings[i][0], settings[i][1]);
}

/* Makes each kind of request once; returns the sum that the machine then has. */
static uint64_t use(raftify_runtime *runtime, raftify_queue *queue, raftify_node *node, const raftify_config *config, const char *addr) {
  static const uint8_t command[] = "command";
  const raftify_proposal two[] = {{2, command, 7}, {3, command, 3}};
  const uint64_t lens[] = {3, 4}, reads[] = {7, 8};
  raftify_error *error = NULL;
  raftify_client *client = NULL;
  raftify_event event;
  uint64_t sum;
  char *text = NULL;
  size_t len = 0;

  OK(raftify_propose(node, 1, command, 7, RAFTIFY_TIMEOUT_DEFAULT, &error));
  event = answer(queue, 1, RAFTIFY_OK);
  CHECK(event.index > 0 && event.term > 0 && event.source == raftify_node_number(node));
  sum = number_in(&event);
  OK(raftify_propose_many(node, two, 2, RAFTIFY_TIMEOUT_NONE, &error));
  event = answer(queue, 3, RAFTIFY_OK);
  CHECK(number_in(&event) > sum);
  OK(raftify_propose_row(node, 4, command, 7, lens, 2, 30000, &error));
  event = answer(queue, 5, RAFTIFY_OK);
  sum = number_in(&event);

  OK(raftify_propose(node, 6, NULL, 0, RAFTIFY_TIMEOUT_DEFAULT, &error));
  event = answer(queue, 6, RAFTIFY_ERR_APPLY_FAILED);
  CHECK(event.len > 0 && event.data[0] == '{');
  OK(raftify_read_many(node, reads, 2, RAFTIFY_TIMEOUT_DEFAULT, &error));
  event = answer(queue, 8, RAFTIFY_OK);
  OK(raftify_snapshot(node, 9, RAFTIFY_TIMEOUT_DEFAULT, &error));
  answer(queue, 9, RAFTIFY_OK);

  OK(raftify_client_new_with(runtime, queue, config, addr, strlen(addr), &client, &error));
  OK(raftify_client_propose(client, 10, command, 1, RAFTIFY_TIMEOUT_DEFAULT, &error));
  event = answer(queue, 10, RAFTIFY_OK);
  CHECK(number_in(&event) == sum + command[0]);
  sum = number_in(&event);
  CHECK(raftify_client_free(client) == RAFTIFY_OK);

  CHECK(raftify_propose(node, 0, command, 1, RAFTIFY_TIMEOUT_DEFAULT, &error) == RAFTIFY_ERR_INVALID_ARGUMENT);
  CHECK(raftify_error_code(error) == RAFTIFY_ERR_INVALID_ARGUMENT && raftify_error_message(error)[0] != '\0');
  raftify_error_free(error);
  error = NULL;
  OK(raftify_node_status(node, &text, &len, &error));
  CHECK(strlen(text) == len && strstr(text, "\"leader_id\":1") != NULL);
  raftify_string_free(text);
  return sum;
}

int main(int argc, char **argv) {
  raftify_error *error = NULL;
  raftify_runtime *runtime = NULL;
  raftify_queue *queue = NULL;
  raftify_node *node = NULL;
  raftify_config *config = raftify_config_new();
  raftify_machine machine;
  raftify_event event;
  state all = {0, 0};
  uint64_t before, sum;

  if (argc != 3) return 2;
  CHECK(raftify_abi_version() == RAFTIFY_ABI_VERSION);
  check_layouts();
  check_names();
  set_all(config);
  set(config, "log_dir", argv[1]);
  OK(raftify_config_validate(config, &error));
  OK(raftify_runtime_new(&runtime, &error));
  OK(raftify_queue_new(RAFTIFY_WAKE_NONE, NULL, NULL, NULL, &queue, &error));
  memset(&machine, 0, sizeof machine);
  machine.struct_size = sizeof machine;
  machine.user_data = &all;
  machine.apply = apply;
  machine.snapshot = snapshot;
  machine.restore = restore;
  OK(raftify_node_start(runtime, queue, config, 1, argv[2], strlen(argv[2]), NULL, 0, 0, &machine, &node, &error));
  answer(queue, 0, RAFTIFY_OK);
  OK(raftify_read(node, 1, RAFTIFY_TIMEOUT_DEFAULT, &error));
  answer(queue, 1, RAFTIFY_OK);
  before = all.commands;
  sum = use(runtime, queue, node, config, argv[2]);

  CHECK(raftify_node_close(node, RAFTIFY_TIMEOUT_DEFAULT) == RAFTIFY_OK);
  do {
    CHECK(raftify_queue_wait(queue, 60000) == RAFTIFY_OK);
  } while (raftify_queue_drain(queue, &event, 1) == 0 || event.kind != RAFTIFY_EVENT_CLOSED);
  CHECK(event.status == RAFTIFY_OK);
  CHECK(raftify_node_free(node) == RAFTIFY_OK);
  CHECK(raftify_queue_free(queue) == RAFTIFY_OK);
  CHECK(raftify_runtime_free(runtime) == RAFTIFY_OK);
  raftify_config_free(config);
  CHECK(all.sum == sum && all.commands == before + 6);
  printf("whole: %d commands before, %d after\n", (int)before, (int)all.commands);
  return 0;
}
