#ifndef RAFTIFY_H
#define RAFTIFY_H
#include <stddef.h>
#include <stdint.h>
#define RAFTIFY_ABI_VERSION 1
#define RAFTIFY_VERSION_MAJOR 0
#define RAFTIFY_VERSION_MINOR 9
#define RAFTIFY_VERSION_PATCH 0
#define RAFTIFY_OK 0
#define RAFTIFY_ERR_INVALID_CONFIG -1
#define RAFTIFY_ERR_INVALID_ARGUMENT -2
#define RAFTIFY_ERR_NOT_LEADER -3
#define RAFTIFY_ERR_NO_LEADER -4
#define RAFTIFY_ERR_OVERLOADED -5
#define RAFTIFY_ERR_PROPOSAL_TOO_LARGE -6
#define RAFTIFY_ERR_LEADERSHIP_LOST -7
#define RAFTIFY_ERR_TIMEOUT -8
#define RAFTIFY_ERR_APPLY_FAILED -9
#define RAFTIFY_ERR_RESULT_LOST -10
#define RAFTIFY_ERR_SNAPSHOT_FAILED -11
#define RAFTIFY_ERR_STATE_DIVERGED -12
#define RAFTIFY_ERR_MEMBERSHIP -13
#define RAFTIFY_ERR_REMOVED -14
#define RAFTIFY_ERR_STORAGE -15
#define RAFTIFY_ERR_DISK_FULL -16
#define RAFTIFY_ERR_CORRUPT_DATA -17
#define RAFTIFY_ERR_WRONG_DIRECTORY -18
#define RAFTIFY_ERR_DIRECTORY_IN_USE -19
#define RAFTIFY_ERR_FORMAT_TOO_NEW -20
#define RAFTIFY_ERR_CONNECTION_FAILED -21
#define RAFTIFY_ERR_TLS -22
#define RAFTIFY_ERR_CLUSTER_MISMATCH -23
#define RAFTIFY_ERR_CLOSED -24
#define RAFTIFY_ERR_FORKED -25
#define RAFTIFY_ERR_INTERNAL -26
#define RAFTIFY_ERR_REENTRANT -27
#define RAFTIFY_ERR_MACHINE_FAILED -28
#define RAFTIFY_ERR_SESSION_EXPIRED -29
#define RAFTIFY_ERR_HISTORY_LOST -30
#define RAFTIFY_ERR_PERMISSION_DENIED -34
#define RAFTIFY_ERR_QUOTA_EXCEEDED -36
#define RAFTIFY_WAKE_NONE 0
#define RAFTIFY_WAKE_FD 1
#define RAFTIFY_WAKE_CALLBACK 2
#define RAFTIFY_EVENT_COMPLETION 1
#define RAFTIFY_EVENT_APPLY 2
#define RAFTIFY_EVENT_SNAPSHOT 3
#define RAFTIFY_EVENT_RESTORE 4
#define RAFTIFY_EVENT_NOTICE 5
#define RAFTIFY_EVENT_LOG 6
#define RAFTIFY_EVENT_CLOSED 7
#define RAFTIFY_EVENT_QUERY 8
#define RAFTIFY_EVENT_QUERY_CANCELLED 15
#define RAFTIFY_EVENT_PREPARE 14
#define RAFTIFY_PREPARE_FULL 1
#define RAFTIFY_PREPARE_DRAINING 2
#define RAFTIFY_PREPARE_DISK 4
#define RAFTIFY_PREPARE_INTERRUPTED 8
#define RAFTIFY_EVENT_DIGEST 9
#define RAFTIFY_TASK_SUCCEEDED 0
#define RAFTIFY_TASK_FAILED 1
#define RAFTIFY_TASK_STUCK 2
#define RAFTIFY_TIMEOUT_NONE -1
#define RAFTIFY_TIMEOUT_DEFAULT -2
#define RAFTIFY_MEMBER_ADD 1
#define RAFTIFY_MEMBER_ADD_LEARNER 2
#define RAFTIFY_MEMBER_PROMOTE 3
#define RAFTIFY_MEMBER_DEMOTE 4
#define RAFTIFY_MEMBER_REMOVE 5
#define RAFTIFY_MEMBER_UPDATE_ADDRESS 6
#define RAFTIFY_VERDICT_LOG 0
#define RAFTIFY_VERDICT_REWRITE 1
#define RAFTIFY_VERDICT_REPLY 2
#define RAFTIFY_VERDICT_REJECT 3
#define RAFTIFY_VERDICT_FULL 4
#define RAFTIFY_VERDICT_WAIT 5
#define RAFTIFY_VERDICT_FRAGMENT 6
#define RAFTIFY_VERDICT_REPLY_IMMEDIATELY 7
#define RAFTIFY_VERDICT_REJECT_IMMEDIATELY 8
typedef struct raftify_client raftify_client;
typedef struct raftify_config raftify_config;
typedef struct raftify_digest_writer raftify_digest_writer;
typedef struct raftify_error raftify_error;
typedef struct raftify_node raftify_node;
typedef struct raftify_queue raftify_queue;
typedef struct raftify_repeat raftify_repeat;
typedef struct raftify_results raftify_results;
typedef struct raftify_runtime raftify_runtime;
typedef struct raftify_snapshot_reader raftify_snapshot_reader;
typedef struct raftify_snapshot_writer raftify_snapshot_writer;
typedef struct raftify_event {
  uint64_t token;
  uint64_t index;
  uint64_t term;
  const uint8_t *data;
  size_t len;
  uint64_t source;
  int32_t kind;
  int32_t status;
  uint32_t count;
  uint32_t reserved;
} raftify_event;
typedef int32_t raftify_status;
typedef void (*raftify_wake_fn)(void *user_data);
typedef void (*raftify_destroy_fn)(void *user_data);
typedef struct raftify_peer {
  uint64_t id;
  const char *addr;
  size_t addr_len;
} raftify_peer;
typedef struct raftify_entry {
  uint64_t index;
  uint64_t term;
  uint64_t time_us;
  uint64_t offset;
  uint32_t len;
  uint32_t wanted;
  uint64_t token;
} raftify_entry;
typedef int32_t (*raftify_apply_fn)(void *user_data,
                                    const struct raftify_entry *entries,
                                    size_t count,
                                    const uint8_t *data,
                                    struct raftify_results *results);
typedef int32_t (*raftify_snapshot_fn)(void *user_data, struct raftify_snapshot_writer *writer);
typedef int32_t (*raftify_restore_fn)(void *user_data, struct raftify_snapshot_reader *reader);
typedef int32_t (*raftify_query_fn)(void *user_data, const uint8_t *data, size_t len, struct raftify_results *answer);
typedef uint64_t (*raftify_state_size_fn)(void *user_data);
typedef int32_t (*raftify_frees_space_fn)(void *user_data, const uint8_t *data, size_t len);
typedef int32_t (*raftify_digest_fn)(void *user_data,
                                     const uint8_t *cursor,
                                     size_t len,
                                     struct raftify_digest_writer *writer);
typedef struct raftify_machine {
  uint32_t struct_size;
  uint32_t reserved;
  void *user_data;
  raftify_apply_fn apply;
  raftify_snapshot_fn snapshot;
  raftify_restore_fn restore;
  raftify_destroy_fn destroy;
  raftify_query_fn query;
  raftify_state_size_fn state_size;
  raftify_frees_space_fn frees_space;
  raftify_digest_fn digest;
} raftify_machine;
typedef struct raftify_proposal {
  uint64_t token;
  const uint8_t *data;
  size_t len;
} raftify_proposal;
typedef struct raftify_member_change {
  int32_t kind;
  uint32_t reserved;
  uint64_t id;
  const char *addr;
  size_t addr_len;
} raftify_member_change;
typedef struct raftify_outcome {
  uint64_t index;
  const uint8_t *data;
  size_t len;
  int32_t failed;
  uint32_t reserved;
} raftify_outcome;
typedef struct raftify_digest_part {
  const char *label;
  size_t label_len;
  const uint8_t *hash;
  size_t hash_len;
  const uint8_t *finer;
  size_t finer_len;
} raftify_digest_part;
typedef struct raftify_digest {
  const struct raftify_digest_part *parts;
  size_t count;
  const uint8_t *next;
  size_t next_len;
  const char *failure;
  size_t failure_len;
  double progress;
  double seconds;
  int32_t abstains;
  uint32_t reserved;
} raftify_digest;
typedef raftify_state_size_fn StateSizeFn;
typedef raftify_frees_space_fn FreesSpaceFn;
#ifdef __cplusplus
extern "C" {
#endif // __cplusplus
uint32_t raftify_abi_version(void);
const char *raftify_version(void);
uint32_t raftify_is_development_build(void);
const char *raftify_status_name(int32_t status);
int32_t raftify_error_code(const struct raftify_error *error);
const char *raftify_error_message(const struct raftify_error *error);
int32_t raftify_error_committed(const struct raftify_error *error);
int32_t raftify_error_retryable(const struct raftify_error *error);
uint64_t raftify_error_leader_id(const struct raftify_error *error);
const char *raftify_error_leader_addr(const struct raftify_error *error);
const char *raftify_error_json(const struct raftify_error *error);
struct raftify_error *raftify_event_error(const struct raftify_event *event);
void raftify_error_free(struct raftify_error *error);
void raftify_string_free(char *text);
struct raftify_config *raftify_config_new(void);
raftify_status raftify_config_set(struct raftify_config *config,
                                  const char *name,
                                  size_t name_len,
                                  const char *value,
                                  size_t value_len,
                                  struct raftify_error **error);
raftify_status raftify_config_validate(const struct raftify_config *config, struct raftify_error **error);
void raftify_config_free(struct raftify_config *config);
raftify_status raftify_runtime_new(struct raftify_runtime **out, struct raftify_error **error);
raftify_status raftify_runtime_free(struct raftify_runtime *runtime);
raftify_status raftify_queue_new(int32_t wake_kind,
                                 raftify_wake_fn wake,
                                 void *user_data,
                                 raftify_destroy_fn destroy,
                                 struct raftify_queue **out,
                                 struct raftify_error **error);
int32_t raftify_queue_fd(const struct raftify_queue *queue);
size_t raftify_queue_drain(struct raftify_queue *queue, struct raftify_event *out, size_t capacity);
size_t raftify_queue_len(const struct raftify_queue *queue);
raftify_status raftify_queue_wait(struct raftify_queue *queue, int64_t timeout_ms);
raftify_status raftify_queue_free(struct raftify_queue *queue);
uint32_t raftify_event_version(const struct raftify_event *event);
raftify_status raftify_node_start(struct raftify_runtime *runtime,
                                  struct raftify_queue *queue,
                                  const struct raftify_config *config,
                                  uint64_t node_id,
                                  const char *raft_addr,
                                  size_t raft_addr_len,
                                  const struct raftify_peer *peers,
                                  size_t peer_count,
                                  int32_t peers_given,
                                  const struct raftify_machine *machine,
                                  struct raftify_node **out,
                                  struct raftify_error **error);
uint64_t raftify_node_number(const struct raftify_node *node);
raftify_status raftify_node_status(struct raftify_node *node, char **out, size_t *len, struct raftify_error **error);
raftify_status raftify_node_set_log_level(struct raftify_node *node,
                                          const char *level,
                                          size_t level_len,
                                          struct raftify_error **error);
raftify_status raftify_node_set(struct raftify_node *node,
                                const char *name,
                                size_t name_len,
                                const char *value,
                                size_t value_len,
                                struct raftify_error **error);
raftify_status raftify_node_report_task(struct raftify_node *node,
                                        const char *name,
                                        size_t name_len,
                                        int32_t outcome,
                                        const char *reason,
                                        size_t reason_len,
                                        struct raftify_error **error);
raftify_status raftify_node_close(struct raftify_node *node, int64_t timeout_ms);
raftify_status raftify_node_free(struct raftify_node *node);
raftify_status raftify_propose(struct raftify_node *node,
                               uint64_t token,
                               const uint8_t *data,
                               size_t len,
                               int64_t timeout_ms,
                               struct raftify_error **error);
raftify_status raftify_propose_many(struct raftify_node *node,
                                    const struct raftify_proposal *proposals,
                                    size_t count,
                                    int64_t timeout_ms,
                                    struct raftify_error **error);
raftify_status raftify_propose_row(struct raftify_node *node,
                                   uint64_t first_token,
                                   const uint8_t *data,
                                   size_t len,
                                   const uint64_t *lens,
                                   size_t count,
                                   int64_t timeout_ms,
                                   struct raftify_error **error);
raftify_status raftify_propose_each_row(struct raftify_node *node,
                                        uint64_t first_token,
                                        const uint8_t *data,
                                        size_t len,
                                        const uint64_t *lens,
                                        size_t count,
                                        int64_t timeout_ms,
                                        struct raftify_error **error);
raftify_status raftify_propose_in_session(struct raftify_node *node,
                                          uint64_t token,
                                          const uint8_t *data,
                                          size_t len,
                                          int64_t timeout_ms,
                                          struct raftify_error **error);
raftify_status raftify_propose_in_session_row(struct raftify_node *node,
                                              uint64_t first_token,
                                              const uint8_t *data,
                                              size_t len,
                                              const uint64_t *lens,
                                              size_t count,
                                              int64_t timeout_ms,
                                              struct raftify_error **error);
raftify_status raftify_withdraw(struct raftify_node *node,
                                const uint64_t *tokens,
                                size_t count,
                                struct raftify_error **error);
raftify_status raftify_read(struct raftify_node *node,
                            uint64_t token,
                            int64_t timeout_ms,
                            struct raftify_error **error);
raftify_status raftify_read_many(struct raftify_node *node,
                                 const uint64_t *tokens,
                                 size_t count,
                                 int64_t timeout_ms,
                                 struct raftify_error **error);
raftify_status raftify_query(struct raftify_node *node,
                             uint64_t token,
                             const uint8_t *data,
                             size_t len,
                             uint64_t not_before,
                             const uint64_t *seen,
                             int64_t timeout_ms,
                             struct raftify_error **error);
raftify_status raftify_reserve_id(struct raftify_node *node,
                                  uint64_t token,
                                  const char *addr,
                                  size_t addr_len,
                                  int64_t timeout_ms,
                                  struct raftify_error **error);
raftify_status raftify_join(struct raftify_node *node,
                            uint64_t token,
                            const char *ticket_json,
                            size_t len,
                            int64_t timeout_ms,
                            struct raftify_error **error);
raftify_status raftify_change_members(struct raftify_node *node,
                                      uint64_t token,
                                      const struct raftify_member_change *changes,
                                      size_t count,
                                      int64_t timeout_ms,
                                      struct raftify_error **error);
raftify_status raftify_leave(struct raftify_node *node,
                             uint64_t token,
                             int64_t timeout_ms,
                             struct raftify_error **error);
raftify_status raftify_transfer_leader(struct raftify_node *node,
                                       uint64_t token,
                                       uint64_t to,
                                       int64_t timeout_ms,
                                       struct raftify_error **error);
raftify_status raftify_step_down(struct raftify_node *node,
                                 uint64_t token,
                                 int64_t timeout_ms,
                                 struct raftify_error **error);
raftify_status raftify_snapshot(struct raftify_node *node,
                                uint64_t token,
                                int64_t timeout_ms,
                                struct raftify_error **error);
raftify_status raftify_prepare_stop(struct raftify_node *node,
                                    uint64_t token,
                                    int64_t timeout_ms,
                                    struct raftify_error **error);
raftify_status raftify_send_message(struct raftify_node *node,
                                    uint64_t token,
                                    const uint8_t *message,
                                    size_t len,
                                    int64_t timeout_ms,
                                    struct raftify_error **error);
raftify_status raftify_apply_done(struct raftify_node *node,
                                  uint64_t request,
                                  const struct raftify_outcome *outcomes,
                                  size_t count,
                                  struct raftify_error **error);
raftify_status raftify_apply_done_packed(struct raftify_node *node,
                                         uint64_t request,
                                         const uint8_t *outcomes,
                                         size_t len,
                                         struct raftify_error **error);
raftify_status raftify_apply_told_packed(struct raftify_node *node,
                                         uint64_t request,
                                         const uint8_t *outcomes,
                                         size_t len,
                                         struct raftify_error **error);
raftify_status raftify_apply_told_timed(struct raftify_node *node,
                                        uint64_t request,
                                        const uint8_t *outcomes,
                                        size_t len,
                                        uint64_t duration_us,
                                        uint64_t run_us,
                                        struct raftify_error **error);
raftify_status raftify_answer(struct raftify_node *node,
                              uint64_t token,
                              int32_t failed,
                              const uint8_t *data,
                              size_t len,
                              struct raftify_error **error);
raftify_status raftify_skip_query(struct raftify_node *node, uint64_t token, struct raftify_error **error);
raftify_status raftify_apply_result(struct raftify_node *node,
                                    uint64_t request,
                                    uint64_t index,
                                    const uint8_t *data,
                                    size_t len,
                                    struct raftify_error **error);
raftify_status raftify_apply_doubtful(struct raftify_node *node,
                                      uint64_t request,
                                      uint64_t index,
                                      struct raftify_error **error);
raftify_status raftify_snapshot_chunk(struct raftify_node *node,
                                      uint64_t request,
                                      const uint8_t *data,
                                      size_t len,
                                      struct raftify_error **error);
raftify_status raftify_snapshot_done(struct raftify_node *node,
                                     uint64_t request,
                                     int32_t failed,
                                     const char *reason,
                                     size_t len,
                                     struct raftify_error **error);
raftify_status raftify_restore_read(struct raftify_node *node,
                                    uint64_t request,
                                    uint64_t offset,
                                    uint8_t *out,
                                    size_t capacity,
                                    size_t *n,
                                    struct raftify_error **error);
raftify_status raftify_restore_done(struct raftify_node *node, uint64_t request, struct raftify_error **error);
raftify_status raftify_machine_failed(struct raftify_node *node,
                                      uint64_t request,
                                      uint64_t index,
                                      const char *reason,
                                      size_t len,
                                      struct raftify_error **error);
raftify_status raftify_prepare_done(struct raftify_node *node,
                                    uint64_t request,
                                    const uint8_t *verdicts,
                                    size_t len,
                                    struct raftify_error **error);
raftify_status raftify_prepare_done_in_transaction(struct raftify_node *node,
                                                   uint64_t request,
                                                   const uint8_t *verdicts,
                                                   size_t len,
                                                   struct raftify_error **error);
raftify_status raftify_prepare_wake(struct raftify_node *node, struct raftify_error **error);
raftify_status raftify_report_state_size(struct raftify_node *node, uint64_t bytes, struct raftify_error **error);
raftify_status raftify_results_set(struct raftify_results *results,
                                   size_t i,
                                   int32_t failed,
                                   const uint8_t *data,
                                   size_t len);
uint32_t raftify_results_version(const struct raftify_results *results);
raftify_status raftify_snapshot_write(struct raftify_snapshot_writer *writer, const uint8_t *data, size_t len);
raftify_status raftify_snapshot_read(struct raftify_snapshot_reader *reader, uint8_t *out, size_t capacity, size_t *n);
raftify_status raftify_client_new(struct raftify_runtime *runtime,
                                  struct raftify_queue *queue,
                                  const char *addrs,
                                  size_t len,
                                  struct raftify_client **out,
                                  struct raftify_error **error);
raftify_status raftify_client_new_with(struct raftify_runtime *runtime,
                                       struct raftify_queue *queue,
                                       const struct raftify_config *config,
                                       const char *addrs,
                                       size_t len,
                                       struct raftify_client **out,
                                       struct raftify_error **error);
uint64_t raftify_client_number(const struct raftify_client *client);
raftify_status raftify_client_propose(struct raftify_client *client,
                                      uint64_t token,
                                      const uint8_t *data,
                                      size_t len,
                                      int64_t timeout_ms,
                                      struct raftify_error **error);
raftify_status raftify_client_propose_row(struct raftify_client *client,
                                          uint64_t first_token,
                                          const uint8_t *data,
                                          size_t len,
                                          const uint64_t *lens,
                                          size_t count,
                                          int64_t timeout_ms,
                                          struct raftify_error **error);
raftify_status raftify_client_propose_each_row(struct raftify_client *client,
                                               uint64_t first_token,
                                               const uint8_t *data,
                                               size_t len,
                                               const uint64_t *lens,
                                               size_t count,
                                               int64_t timeout_ms,
                                               struct raftify_error **error);
raftify_status raftify_client_propose_in_session(struct raftify_client *client,
                                                 uint64_t token,
                                                 const uint8_t *data,
                                                 size_t len,
                                                 int64_t timeout_ms,
                                                 struct raftify_error **error);
raftify_status raftify_client_propose_in_session_row(struct raftify_client *client,
                                                     uint64_t first_token,
                                                     const uint8_t *data,
                                                     size_t len,
                                                     const uint64_t *lens,
                                                     size_t count,
                                                     int64_t timeout_ms,
                                                     struct raftify_error **error);
raftify_status raftify_client_query(struct raftify_client *client,
                                    uint64_t token,
                                    const uint8_t *data,
                                    size_t len,
                                    uint64_t not_before,
                                    const uint64_t *seen,
                                    int64_t timeout_ms,
                                    struct raftify_error **error);
raftify_status raftify_client_query_stale(struct raftify_client *client,
                                          uint64_t token,
                                          const uint8_t *data,
                                          size_t len,
                                          int64_t timeout_ms,
                                          struct raftify_error **error);
raftify_status raftify_client_reserve_id(struct raftify_client *client,
                                         uint64_t token,
                                         const char *addr,
                                         size_t addr_len,
                                         int64_t timeout_ms,
                                         struct raftify_error **error);
raftify_status raftify_client_change_members(struct raftify_client *client,
                                             uint64_t token,
                                             const struct raftify_member_change *changes,
                                             size_t count,
                                             int64_t timeout_ms,
                                             struct raftify_error **error);
raftify_status raftify_client_transfer_leader(struct raftify_client *client,
                                              uint64_t token,
                                              uint64_t to,
                                              int64_t timeout_ms,
                                              struct raftify_error **error);
raftify_status raftify_client_snapshot(struct raftify_client *client,
                                       uint64_t token,
                                       int64_t timeout_ms,
                                       struct raftify_error **error);
raftify_status raftify_client_backup(struct raftify_client *client,
                                     uint64_t token,
                                     const char *path,
                                     size_t len,
                                     int64_t timeout_ms,
                                     struct raftify_error **error);
raftify_status raftify_client_read_log(struct raftify_client *client,
                                       uint64_t token,
                                       uint64_t first_index,
                                       int64_t timeout_ms,
                                       struct raftify_error **error);
raftify_status raftify_client_status(struct raftify_client *client,
                                     uint64_t token,
                                     int64_t timeout_ms,
                                     struct raftify_error **error);
raftify_status raftify_client_member_status(struct raftify_client *client,
                                            uint64_t token,
                                            int64_t timeout_ms,
                                            struct raftify_error **error);
raftify_status raftify_client_known_addrs(struct raftify_client *client,
                                          char **out,
                                          size_t *len,
                                          struct raftify_error **error);
raftify_status raftify_client_send_message(struct raftify_client *client,
                                           uint64_t token,
                                           const uint8_t *message,
                                           size_t len,
                                           int64_t timeout_ms,
                                           struct raftify_error **error);
raftify_status raftify_client_withdraw(struct raftify_client *client, uint64_t token, struct raftify_error **error);
raftify_status raftify_client_free(struct raftify_client *client);
raftify_status raftify_repeat_new(struct raftify_client *client,
                                  const uint8_t *data,
                                  size_t len,
                                  uint64_t delay_ms,
                                  uint64_t interval_ms,
                                  uint64_t duration_ms,
                                  struct raftify_repeat **out,
                                  struct raftify_error **error);
raftify_status raftify_repeat_latest(const struct raftify_repeat *repeat,
                                     int64_t *sent_after_ms,
                                     uint8_t *buffer,
                                     size_t capacity,
                                     size_t *len,
                                     struct raftify_error **error);
raftify_status raftify_repeat_free(struct raftify_repeat *repeat);
raftify_status raftify_digest_write(struct raftify_digest_writer *writer, const struct raftify_digest *digest);
raftify_status raftify_digest_done(struct raftify_node *node,
                                   uint64_t request,
                                   const struct raftify_digest *digest,
                                   struct raftify_error **error);
raftify_status raftify_set_machine_version(struct raftify_node *node,
                                           uint64_t token,
                                           uint32_t version,
                                           int64_t timeout_ms,
                                           struct raftify_error **error);
raftify_status raftify_client_set_machine_version(struct raftify_client *client,
                                                  uint64_t token,
                                                  uint32_t version,
                                                  int64_t timeout_ms,
                                                  struct raftify_error **error);
raftify_status raftify_force_machine_version(struct raftify_node *node,
                                             uint64_t token,
                                             uint32_t version,
                                             int64_t timeout_ms,
                                             struct raftify_error **error);
raftify_status raftify_client_force_machine_version(struct raftify_client *client,
                                                    uint64_t token,
                                                    uint32_t version,
                                                    int64_t timeout_ms,
                                                    struct raftify_error **error);
raftify_status raftify_set_state_quota(struct raftify_node *node,
                                       uint64_t token,
                                       uint64_t bytes,
                                       int64_t timeout_ms,
                                       struct raftify_error **error);
raftify_status raftify_client_set_state_quota(struct raftify_client *client,
                                              uint64_t token,
                                              uint64_t bytes,
                                              int64_t timeout_ms,
                                              struct raftify_error **error);
raftify_status raftify_verify(struct raftify_node *node,
                              uint64_t token,
                              int64_t timeout_ms,
                              struct raftify_error **error);
raftify_status raftify_client_verify(struct raftify_client *client,
                                     uint64_t token,
                                     int64_t timeout_ms,
                                     struct raftify_error **error);
raftify_status raftify_repair(struct raftify_node *node,
                              uint64_t token,
                              uint64_t source,
                              int64_t timeout_ms,
                              struct raftify_error **error);
raftify_status raftify_client_repair(struct raftify_client *client,
                                     uint64_t token,
                                     uint64_t source,
                                     int64_t timeout_ms,
                                     struct raftify_error **error);
raftify_status raftify_acknowledge_replaced_states(struct raftify_node *node,
                                                   uint64_t token,
                                                   int64_t timeout_ms,
                                                   struct raftify_error **error);
raftify_status raftify_client_acknowledge_replaced_states(struct raftify_client *client,
                                                          uint64_t token,
                                                          int64_t timeout_ms,
                                                          struct raftify_error **error);
raftify_status raftify_inspect(const char *dir,
                               size_t len,
                               uint64_t from,
                               uint64_t limit,
                               char **out,
                               size_t *out_len,
                               struct raftify_error **error);
raftify_status raftify_check(const char *path, size_t len, char **out, size_t *out_len, struct raftify_error **error);
raftify_status raftify_extract_state(const char *backup,
                                     size_t backup_len,
                                     const char *into,
                                     size_t into_len,
                                     struct raftify_error **error);
raftify_status raftify_extract_replay(const char *path,
                                      size_t len,
                                      uint32_t from_newest,
                                      int32_t state_fd,
                                      int32_t commands_fd,
                                      char **out,
                                      size_t *out_len,
                                      struct raftify_error **error);
raftify_status raftify_rebuild(const char *from,
                               size_t from_len,
                               const char *into,
                               size_t into_len,
                               const struct raftify_peer *peers,
                               size_t peer_count,
                               uint64_t node_id,
                               const char *token,
                               size_t token_len,
                               uint64_t skip,
                               char **out,
                               size_t *out_len,
                               struct raftify_error **error);
raftify_status raftify_inspect_chunk(const uint8_t *data,
                                     size_t len,
                                     uint32_t with_entries,
                                     char **out,
                                     size_t *out_len,
                                     struct raftify_error **error);
raftify_status raftify_restore_log(const char *base,
                                   size_t base_len,
                                   const char *log,
                                   size_t log_len,
                                   const char *into,
                                   size_t into_len,
                                   const struct raftify_peer *peers,
                                   size_t peer_count,
                                   uint64_t node_id,
                                   const char *token,
                                   size_t token_len,
                                   uint64_t to_index,
                                   uint64_t to_time_us,
                                   uint64_t newest_index,
                                   uint64_t newest_term,
                                   const uint8_t *cancel,
                                   char **out,
                                   size_t *out_len,
                                   struct raftify_error **error);
raftify_status raftify_import(const char *old,
                              size_t old_len,
                              const char *log_dir,
                              size_t log_dir_len,
                              uint64_t node_id,
                              const char *raft_addr,
                              size_t raft_addr_len,
                              const char *cluster_id,
                              size_t cluster_id_len,
                              const struct raftify_peer *peers,
                              size_t peer_count,
                              char **out,
                              size_t *out_len,
                              struct raftify_error **error);
void raftify_after_fork_in_child(void);
size_t raftify_struct_layout(uint32_t which, size_t *out, size_t capacity);
#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus
#endif  
