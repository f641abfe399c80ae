/*
 * raftify: an embeddable Raft cluster. This header declares its C ABI. It is generated from the crate
 * raftify-capi. Do not edit it.
 *
 * This example runs a single-node cluster whose state is a sum:
 *
 *   #include <raftify.h>
 *   #include <stdio.h>
 *   #include <string.h>
 *
 *   static int32_t apply(void *sum, const raftify_entry *entries, size_t count, const uint8_t *data,
 *                        raftify_results *results) {
 *     for (size_t i = 0; i < count; i++) {
 *       *(long *)sum += data[entries[i].offset] - '0';
 *       raftify_results_set(results, i, 0, sum, sizeof(long));
 *     }
 *     return 0;
 *   }
 *
 *   int main(void) {
 *     long sum = 0;
 *     raftify_machine machine = {.struct_size = sizeof machine, .user_data = &sum, .apply = apply};
 *     raftify_config *config = raftify_config_new();  // the data will be in ./logs
 *     raftify_runtime *runtime;
 *     raftify_queue *queue;
 *     raftify_node *node;
 *     raftify_event event;
 *     raftify_error *error = NULL;
 *     if (raftify_runtime_new(&runtime, &error) ||
 *         raftify_queue_new(RAFTIFY_WAKE_NONE, NULL, NULL, NULL, &queue, &error) ||
 *         raftify_node_start(runtime, queue, config, 1, "127.0.0.1:7001", 14, NULL, 0, 0, &machine, &node, &error) ||
 *         raftify_propose(node, 1, (const uint8_t *)"7", 1, RAFTIFY_TIMEOUT_DEFAULT, &error)) {
 *       fprintf(stderr, "%s\n", raftify_error_message(error));
 *       return 1;
 *     }
 *     do {
 *       raftify_queue_wait(queue, -1);
 *     } while (raftify_queue_drain(queue, &event, 1) == 0 || event.token != 1);
 *     if (event.status == RAFTIFY_OK) {
 *       long result;
 *       memcpy(&result, event.data, sizeof result);
 *       printf("the sum is %ld\n", result);
 *     }
 *     raftify_node_free(node);
 *     raftify_queue_free(queue);
 *     raftify_runtime_free(runtime);
 *     raftify_config_free(config);
 *     return event.status != RAFTIFY_OK;
 *   }
 *
 * Build it with `cc sum.c $(pkg-config --cflags --libs raftify)`. To form a cluster, run the program on
 * several machines, each with a different id and the same `peers`. To add a member later, use
 * raftify_reserve_id and raftify_join. The pages that this header cites, such as settings.md, are installed
 * in share/doc/raftify/docs.
 *
 * A state machine comes in two forms, push and pull, and a queue can wake its owner in several ways. Choose
 * by language:
 *
 * - C, C++, Rust, Zig: use the push form, in which the library calls the functions of a raftify_machine. To
 *   receive completions, use RAFTIFY_WAKE_NONE and a thread that blocks in raftify_queue_wait. raftify.hpp,
 *   which is installed with this header, wraps a node in a C++17 class.
 * - All other languages: use the pull form. Pass no machine to raftify_node_start, and APPLY, SNAPSHOT and
 *   RESTORE arrive in the queue. The library then never calls into the application.
 * - Go: use RAFTIFY_WAKE_NONE and a goroutine that blocks in raftify_queue_wait. The library keeps no
 *   pointer to Go memory. However, cgo rejects structs that point to Go memory, so use raftify_propose_row
 *   and raftify_apply_done_packed, and C.CString for the strings in a raftify_peer.
 * - JVM, .NET: use RAFTIFY_WAKE_NONE and a thread that blocks in raftify_queue_wait.
 * - Node.js: share one queue with RAFTIFY_WAKE_NONE. Call raftify_queue_wait in a Worker, 500 ms at a time,
 *   because the process waits for that thread when it exits. Drain the queue on the event loop.
 * - Python, Ruby, and event loops in C: use RAFTIFY_WAKE_FD and add the descriptor to the loop.
 *
 * These rules apply to every function, unless its documentation says otherwise:
 *
 * - Status: functions return an int32_t, which is 0 on success and otherwise one of the negative
 *   RAFTIFY_ERR_* codes. Out parameters are written only on success. `error` may be NULL. It is written
 *   only on failure, with an object that the caller frees with raftify_error_free.
 * - Strings are UTF-8, passed as a pointer and a length. Bytes are passed the same way, and their pointer
 *   may be NULL if the length is 0. Inputs are copied before the call returns. Strings that are returned
 *   without a length are NUL-terminated.
 * - Pointers: a non-NULL pointer must be aligned. It must be valid for the whole call, for as many elements
 *   as its length says, and its memory must not be modified during the call. A NULL where none is allowed
 *   is rejected with RAFTIFY_ERR_INVALID_ARGUMENT.
 * - Ownership: the caller owns whatever it receives from a *_new or *_start function or through a char **
 *   out parameter, and frees it once, with the function that the documentation names. Do not use malloc or
 *   free on the library's objects.
 * - Shutdown: call raftify_node_close and drain the queue until CLOSED arrives. Then free the node, the
 *   queue and the runtime, in that order.
 * - Threads: many threads may use a handle concurrently, even while another thread frees it: a call in
 *   progress keeps the object alive. A freed handle is rejected with RAFTIFY_ERR_CLOSED until 10000 more
 *   handles have been freed; using it after that is undefined behavior. Handles are runtimes, queues,
 *   settings, nodes and clients. Error objects and strings are invalid as soon as they are freed.
 * - Requests are identified by tokens: numbers from 1 to 2^63 - 1 that the caller chooses. An accepted
 *   request (status 0) gets exactly one COMPLETION, and a rejected one gets none. The COMPLETION is never
 *   delivered from inside the call that submits the request. However, another thread that drains the queue
 *   may see it before that call returns, so register the token first.
 * - Every node accepts requests, and forwards those that need the leader. Only raftify_step_down must be
 *   called on the leader itself.
 * - Callbacks run while the library holds no lock. They must not unwind (no C++ exception, no longjmp).
 *   They must not close, free, wait for or start anything (RAFTIFY_ERR_REENTRANT).
 * - Fork: after fork(), the child cannot use any of the parent's handles (RAFTIFY_ERR_FORKED). See
 *   raftify_after_fork_in_child.
 * - Process: the library starts no thread before raftify_runtime_new, installs no signal handler and prints
 *   nothing. Its threads block all signals except SIGPROF and those raised by a fault in the thread itself.
 *   Signal handlers therefore run on the application's threads, and a peer that disconnects raises no
 *   SIGPIPE. For this rule, the thread that calls a state machine counts as an application thread.
 * - Compatibility: functions, constants, settings and JSON keys may be added, but never change. "Since"
 *   gives the first release that has a function.
 */


#ifndef RAFTIFY_H
#define RAFTIFY_H

#include <stddef.h>
#include <stdint.h>

/**
 * The ABI version. A program compiled against this header works with a library that reports the same
 * ABI version, and is of this release or a later one. Older releases lack some functions; see "Since".
 */
#define RAFTIFY_ABI_VERSION 1

/**
 * The major version of this header. Use the three version numbers to check at compile time which
 * functions and constants exist. raftify_version returns the version of the loaded library.
 */
#define RAFTIFY_VERSION_MAJOR 0

/**
 * The minor version of this header.
 */
#define RAFTIFY_VERSION_MINOR 10

/**
 * The patch version of this header.
 */
#define RAFTIFY_VERSION_PATCH 0

/**
 * Success.
 */
#define RAFTIFY_OK 0

/**
 * A setting is invalid. The error names the field.
 */
#define RAFTIFY_ERR_INVALID_CONFIG -1

/**
 * An argument is invalid.
 */
#define RAFTIFY_ERR_INVALID_ARGUMENT -2

/**
 * Only the leader can do this. The error names the leader, if it is known.
 */
#define RAFTIFY_ERR_NOT_LEADER -3

/**
 * The deadline passed before anything was sent to a leader.
 */
#define RAFTIFY_ERR_NO_LEADER -4

/**
 * A queue is full. Retry later.
 */
#define RAFTIFY_ERR_OVERLOADED -5

/**
 * The command is larger than `max_proposal_size`.
 */
#define RAFTIFY_ERR_PROPOSAL_TOO_LARGE -6

/**
 * The leader was lost before it answered. The error's `committed` says whether the command is in
 * the log.
 */
#define RAFTIFY_ERR_LEADERSHIP_LOST -7

/**
 * The deadline passed. The error's `committed` says whether the command is in the log.
 */
#define RAFTIFY_ERR_TIMEOUT -8

/**
 * The command failed in the state machine, in the same way on every node.
 */
#define RAFTIFY_ERR_APPLY_FAILED -9

/**
 * The command is committed, but its result is lost: a snapshot replaced its entry, or the result is no
 * longer retained.
 */
#define RAFTIFY_ERR_RESULT_LOST -10

/**
 * A snapshot could not be taken.
 */
#define RAFTIFY_ERR_SNAPSHOT_FAILED -11

/**
 * A command had a different outcome on this node than on the majority, so the node has stopped. `index`
 * identifies the command.
 */
#define RAFTIFY_ERR_STATE_DIVERGED -12

/**
 * The membership or leadership change is not possible, either temporarily or permanently.
 */
#define RAFTIFY_ERR_MEMBERSHIP -13

/**
 * This node was removed from its cluster.
 */
#define RAFTIFY_ERR_REMOVED -14

/**
 * A file or directory cannot be used; the error names its path.
 */
#define RAFTIFY_ERR_STORAGE -15

/**
 * The disk is full.
 */
#define RAFTIFY_ERR_DISK_FULL -16

/**
 * Data is corrupt: what was read differs from what was written.
 */
#define RAFTIFY_ERR_CORRUPT_DATA -17

/**
 * The directory belongs to another node or cluster, or was wiped.
 */
#define RAFTIFY_ERR_WRONG_DIRECTORY -18

/**
 * Another node has the directory open.
 */
#define RAFTIFY_ERR_DIRECTORY_IN_USE -19

/**
 * The directory was written by a newer version.
 */
#define RAFTIFY_ERR_FORMAT_TOO_NEW -20

/**
 * No node could be reached.
 */
#define RAFTIFY_ERR_CONNECTION_FAILED -21

/**
 * A certificate file cannot be used, or one side rejected the other's certificate. The error says which,
 * and why.
 */
#define RAFTIFY_ERR_TLS -22

/**
 * The peer belongs to another cluster.
 */
#define RAFTIFY_ERR_CLUSTER_MISMATCH -23

/**
 * The node, client or queue is closed.
 */
#define RAFTIFY_ERR_CLOSED -24

/**
 * The handle was created in the parent process, before a fork.
 */
#define RAFTIFY_ERR_FORKED -25

/**
 * A bug in the library. The node or client is closed. Please report it.
 */
#define RAFTIFY_ERR_INTERNAL -26

/**
 * The call is not allowed inside a callback.
 */
#define RAFTIFY_ERR_REENTRANT -27

/**
 * The state machine itself failed (not a command), and its node stopped.
 */
#define RAFTIFY_ERR_MACHINE_FAILED -28

/**
 * The client's session has expired on the cluster. It is no longer possible to find out whether a command
 * of that session was applied.
 */
#define RAFTIFY_ERR_SESSION_EXPIRED -29

/**
 * Members restarted from older copies of their directories, and a majority continued without entries that
 * this node knows to be committed.
 */
#define RAFTIFY_ERR_HISTORY_LOST -30

/**
 * The role in the caller's certificate does not allow the request. It had no effect.
 */
#define RAFTIFY_ERR_PERMISSION_DENIED -34

/**
 * The state has reached its quota, and the command does not free space. It was not committed.
 */
#define RAFTIFY_ERR_QUOTA_EXCEEDED -36

/**
 * There is no signal: the owner polls, or calls raftify_queue_wait.
 */
#define RAFTIFY_WAKE_NONE 0

/**
 * The descriptor that raftify_queue_fd returns becomes readable. It stays readable until a drain
 * leaves the queue empty.
 */
#define RAFTIFY_WAKE_FD 1

/**
 * The library calls `wake` whenever the queue becomes non-empty, and when a drain leaves records behind.
 */
#define RAFTIFY_WAKE_CALLBACK 2

/**
 * The answer to the request with this `token`. If the status is 0, `data` depends on the request. Otherwise `data`
 * is the error as JSON (raftify_error_json), which raftify_event_error converts into an object. A COMPLETION with
 * token 0 means that the node has restored its own snapshot and is listening; `data` is {"addr":"host:port"}.
 */
#define RAFTIFY_EVENT_COMPLETION 1

/**
 * Pull form: apply `count` commands. `token` is the request's number. `index` and `term` are the state machine's
 * position after the batch.
 *
 * `data` holds `count` raftify_entry structs, followed by the commands' bytes. `offset` is relative to the start
 * of `data`, which is aligned for raftify_entry. A batch may contain no commands, but it still needs an answer.
 * Answer with raftify_apply_done, raftify_apply_done_packed, raftify_apply_told_packed or raftify_machine_failed.
 *
 * If the application declares versions ("versions" of raftify_config_set), all commands in the batch have the
 * version that raftify_event_version returns. A new version is activated by a batch without commands. If the state
 * machine cannot migrate to it, it reports a failure at `index`. Its state is then unchanged, although
 * raftify_event_version returns the new version, and it must apply later commands as it did before.
 *
 * If the setting "format" is above 1, `data` has four more bytes after the commands: the library format
 * of the batch, as a little-endian uint32.
 */
#define RAFTIFY_EVENT_APPLY 2

/**
 * Pull form: write a snapshot of the state at exactly `index`. `token` is the request's number. Answer with
 * raftify_snapshot_chunk and raftify_snapshot_done.
 */
#define RAFTIFY_EVENT_SNAPSHOT 3

/**
 * Pull form: replace the state. `token` is the request's number. `data` is the path of the file,
 * as UTF-8. Do not open the file: read it with raftify_restore_read, which checks it. Answer with
 * raftify_restore_done or raftify_machine_failed.
 */
#define RAFTIFY_EVENT_RESTORE 4

/**
 * A notification of an event that no request caused. `data` is JSON, for example
 * {"event":"leader_changed","term":3,"leader_id":1}. The events and their keys are:
 *
 * - leader_changed: term, leader_id (null if there is no leader)
 * - role_changed: term, role (see raftify_node_status)
 * - members_changed: index, voters, learners, addresses ({"1":"host:port"})
 * - member_unreachable: node_id, addr, reason; this node has had no connection to that member for half a second,
 *   or none in the first 10 seconds
 * - member_reachable: node_id, addr; follows member_unreachable, unless the member is removed first
 * - snapshot_taken, snapshot_installed: index, size
 * - snapshot_failed: index, reason; the node keeps running and retries later
 * - snapshot_damaged: index, stands_in (the index of the older snapshot that replaces it), reason
 * - snapshot_not_sent: peer, index, reason; a newer one follows
 * - peer_refused: peer, reason; the two nodes reject each other's messages
 * - disk_hung: millis; disk_recovered
 * - version_changed: index, version; held_back: version, reason. See raftify_set_machine_version
 * - state_diverged: node_id, index; CLOSED follows, with RAFTIFY_ERR_STATE_DIVERGED
 * - states_differ: index, label, groups ([[1,2],[3]]: the nodes with equal content); all nodes keep running
 * - states_agree: index; the states are equal again
 * - state_replaced: index, source, backup. See raftify_acknowledge_replaced_states
 * - repair_started, repair_finished: index, source. See raftify_repair
 * - backup_saved: index (of the repair), path
 *
 * Newer libraries may add events and keys.
 */
#define RAFTIFY_EVENT_NOTICE 5

/**
 * A log line. `data` is {"level":"info", "target":"raft"|"storage"|"transport", "message":"...", "node_id":1,
 * "term":3}; the last two are 0 for a client. If the queue is not drained, the newest lines are dropped, and a
 * later line reports how many.
 */
#define RAFTIFY_EVENT_LOG 6

/**
 * The last record of a node or client. The status is 0 after a normal close. Otherwise it says why the node or
 * client stopped, and `data` is the error as JSON. No state machine callback runs after this record.
 */
#define RAFTIFY_EVENT_CLOSED 7

/**
 * Pull form, with the setting "answers_queries": answer the query `data` from the current state, without changing
 * it. Answer with raftify_answer, passing the same `token`. Query tokens are independent of the numbers of other
 * requests, and so is the order of the answers. If the application has not answered by the deadline, the caller is
 * told so.
 *
 * If `count` is 1, callers are watching the query: they wait for its answer to change. After every APPLY, the
 * library repeats all watched queries, unless the application lists those whose answers may have changed. To list
 * them, add an outcome with index 0 before the outcomes of the commands. Its `data` holds the tokens of those
 * QUERY records, each as a little-endian uint64, and may be empty. A batch must list every record that was drained
 * before its last command was applied and whose answer it may have changed since. Once a record has been listed,
 * the library repeats the query with a new token. It also repeats all watched queries within 30
 * seconds of a batch that has listed only some.
 *
 * `index` is how many microseconds after the drain the query may still start, or UINT64_MAX. If other
 * queries delay it for longer, call raftify_skip_query instead of running it. `term` identifies the caller, so that
 * you can let callers take turns. It is 0 for this node's application.
 */
#define RAFTIFY_EVENT_QUERY 8

/**
 * Pull form: no caller is waiting for the QUERY with this `token` any more, so you can skip or interrupt it. It needs
 * no answer, and may arrive after you have answered. You can ignore this record.
 * `token` can be 0, which no query has. The library then measures how soon you drain the queue.
 */
#define RAFTIFY_EVENT_QUERY_CANCELLED 15

/**
 * Pull form, with the setting "prepare": judge `count` commands on the leader before they are logged.
 * `token` is the request's number. Serve it in order with APPLY, SNAPSHOT and RESTORE, and answer with
 * raftify_prepare_done or raftify_machine_failed.
 *
 * `data` is little-endian, without padding. It starts with { uint64 time_us; uint64 waiting; uint32 format;
 * uint32 flags }, followed by { uint64 timeout_us; uint32 len; uint8 data[len] } for each command.
 *
 * - time_us, format and raftify_event_version: the values with which the logged commands will be applied.
 * - waiting: the number of older commands that got RAFTIFY_VERDICT_WAIT and are not in this batch.
 * - flags: a combination of RAFTIFY_PREPARE_*.
 * - timeout_us: the time left for the verdict, or UINT64_MAX if the caller has no deadline.
 *
 * All earlier commands have been applied, and the accepted ones are the next to be logged. They change
 * the visible state only when they come back in an APPLY. A PREPARE with `count` 0 tells the state machine
 * to discard the work that it has not committed, for example because the node has lost leadership. It
 * needs an answer too.
 */
#define RAFTIFY_EVENT_PREPARE 14

/**
 * The state has reached an enforced quota, or the disks lack room for more data.
 */
#define RAFTIFY_PREPARE_FULL 1

/**
 * The leader is waiting for the open transaction to end. Set only after raftify_prepare_done_in_transaction.
 */
#define RAFTIFY_PREPARE_DRAINING 2

/**
 * The commands are followed by { uint64 for_growth; uint64 for_freeing; uint64 being_freed; uint8 reason[] }: the
 * bytes of disk space that the leader and a majority have for commands that add data and for those that free space,
 * the bytes that they are about to free, and a UTF-8 text for errors, which names the nodes.
 * Set only with "prepare" set to "always".
 */
#define RAFTIFY_PREPARE_DISK 4

/**
 * A transaction was open when the leader changed or its work was discarded, so its client may be about to repeat it.
 * This is a hint, which only the first PREPARE with commands has.
 */
#define RAFTIFY_PREPARE_INTERRUPTED 8

/**
 * Pull form, with the setting "digest_version": hash one slice of the state at exactly `index`, and change
 * nothing. `token` is the request's number, and `data` is the slice's cursor. Answer with raftify_digest_done,
 * in order with the other requests.
 */
#define RAFTIFY_EVENT_DIGEST 9

/**
 * An outcome for raftify_node_report_task: the task has succeeded, or is no longer needed.
 */
#define RAFTIFY_TASK_SUCCEEDED 0

/**
 * The attempt has failed, and the next one may succeed. The third failure in a row is shown.
 */
#define RAFTIFY_TASK_FAILED 1

/**
 * The attempt has failed, and no other follows soon. This is shown immediately.
 */
#define RAFTIFY_TASK_STUCK 2

/**
 * No deadline: the request completes when its outcome is decided, or when the node closes.
 */
#define RAFTIFY_TIMEOUT_NONE -1

/**
 * The default deadline for this kind of request: `conf_change_request_timeout` for a change of
 * membership or leadership, 600 s for a snapshot, otherwise `request_timeout`.
 */
#define RAFTIFY_TIMEOUT_DEFAULT -2

/**
 * Add `id` at `addr` as a voter. It starts as a learner, and is promoted once it has caught up.
 */
#define RAFTIFY_MEMBER_ADD 1

/**
 * Add `id` at `addr` as a learner (a non-voting member).
 */
#define RAFTIFY_MEMBER_ADD_LEARNER 2

/**
 * Promote the learner `id` to a voter.
 */
#define RAFTIFY_MEMBER_PROMOTE 3

/**
 * Demote the voter `id` to a learner.
 */
#define RAFTIFY_MEMBER_DEMOTE 4

/**
 * Remove `id`. The id is never reused.
 */
#define RAFTIFY_MEMBER_REMOVE 5

/**
 * Change the address of member `id`. The other members connect to it at `addr` from now on.
 */
#define RAFTIFY_MEMBER_UPDATE_ADDRESS 6

/**
 * Log the command unchanged.
 */
#define RAFTIFY_VERDICT_LOG 0

/**
 * Log `data` instead of the command. It may exceed max_proposal_size by 4096 bytes. If it is larger, the
 * caller gets RAFTIFY_ERR_PROPOSAL_TOO_LARGE, and the rest of the batch is discarded and offered again.
 */
#define RAFTIFY_VERDICT_REWRITE 1

/**
 * Return `data` as the result, without logging the command. A delayed copy of the command must be harmless.
 */
#define RAFTIFY_VERDICT_REPLY 2

/**
 * Fail the command with RAFTIFY_ERR_APPLY_FAILED, as not committed. `data` is the UTF-8 error message.
 */
#define RAFTIFY_VERDICT_REJECT 3

/**
 * Fail the command with RAFTIFY_ERR_QUOTA_EXCEEDED. Use it under RAFTIFY_PREPARE_FULL if the command frees
 * no space, or if it would exceed a quota. `data` is the UTF-8 error message, or empty for the library's.
 */
#define RAFTIFY_VERDICT_FULL 4

/**
 * Keep the command on the leader until raftify_prepare_wake, or until its deadline.
 */
#define RAFTIFY_VERDICT_WAIT 5

/**
 * Log `data`, which must not be empty, as a part of the command, and offer the command again in a PREPARE
 * of its own. Use it for a command that is too large for one entry, and end with RAFTIFY_VERDICT_REWRITE.
 * It needs prepare = always and library format 3, and all later commands of the batch must get
 * RAFTIFY_VERDICT_WAIT.
 *
 * Every node gets each fragment as a command that has no result. Stage it, and apply the staged fragments
 * together with the command that completes them. An empty command or a RESTORE drops them. A snapshot
 * excludes them, and a durable state machine must not store an applied index at or above the first one.
 */
#define RAFTIFY_VERDICT_FRAGMENT 6

/**
 * Like RAFTIFY_VERDICT_REPLY, but the leader does not first confirm with a majority that it still leads.
 * Use it only for a command that proves that its caller has received a RAFTIFY_VERDICT_REPLY from this
 * state machine in the same open transaction. See raftify_prepare_done_in_transaction.
 */
#define RAFTIFY_VERDICT_REPLY_IMMEDIATELY 7

/**
 * Like RAFTIFY_VERDICT_REJECT, with the same difference and condition.
 */
#define RAFTIFY_VERDICT_REJECT_IMMEDIATELY 8

/**
 * The number of bytes in the memory that raftify_call_marker_get returns.
 */
#define RAFTIFY_CALL_MARKER_SIZE 128

/**
 * A client of a cluster. It finds the leader, follows leader changes, and retries requests that are
 * known not to have taken effect.
 *
 * A client is bound to the first cluster that it reaches. It sends no requests to a node of another
 * cluster, and reports that node's address in a RAFTIFY_EVENT_LOG record. If all nodes belong to another
 * cluster, because it was bootstrapped again or restored during the client's lifetime, requests fail
 * with RAFTIFY_ERR_CLUSTER_MISMATCH. Create a new client in that case.
 */
typedef struct raftify_client raftify_client;

/**
 * Settings for nodes and clients. Every setting has a default. A node copies the settings when it
 * starts, so later changes do not affect it.
 */
typedef struct raftify_config raftify_config;

/**
 * The place for a state machine's digest. It exists only while `digest` runs.
 */
typedef struct raftify_digest_writer raftify_digest_writer;

/**
 * An error: its code, a human-readable message (what failed, why, and what to do), and the fields that an
 * application acts on. Error objects are immutable, so many threads may read one.
 */
typedef struct raftify_error raftify_error;

/**
 * A cluster member that runs in this process.
 */
typedef struct raftify_node raftify_node;

/**
 * A queue that delivers completions, notices, and requests to a pull-form state machine. One queue may
 * serve any number of nodes and clients.
 */
typedef struct raftify_queue raftify_queue;

/**
 * A command that a client proposes at intervals, even while none of your threads can run. Use it to
 * renew a lease during a long garbage collection, or while an interpreter is locked.
 */
typedef struct raftify_repeat raftify_repeat;

/**
 * The results of one batch. It exists only while `apply` runs.
 */
typedef struct raftify_results raftify_results;

/**
 * A thread that drives nodes and clients, and handles their network traffic. One runtime per process
 * is enough. Create more to spread nodes across CPU cores.
 */
typedef struct raftify_runtime raftify_runtime;

/**
 * The input from which a state machine reads its state. It exists only while `restore` runs.
 */
typedef struct raftify_snapshot_reader raftify_snapshot_reader;

/**
 * The output to which a state machine writes its state. It exists only while `snapshot` runs.
 */
typedef struct raftify_snapshot_writer raftify_snapshot_writer;

/**
 * A queue record.
 */
typedef struct raftify_event {
  /**
   * The number of a request, or 0. The caller chooses it, except for state machine requests, which the library
   * numbers consecutively from 1.
   */
  uint64_t token;
  /**
   * The index in the log, for the kinds that have one; otherwise 0.
   */
  uint64_t index;
  /**
   * The term of the entry at that index. In the answer to a query, the answer's digest.
   */
  uint64_t term;
  /**
   * The record's bytes, borrowed until the next raftify_queue_drain of this queue, or
   * raftify_queue_free. NULL only if `len` is 0.
   */
  const uint8_t *data;
  size_t len;
  /**
   * The node or client that the record belongs to: raftify_node_number, raftify_client_number. Records may
   * arrive before raftify_node_start returns.
   */
  uint64_t source;
  /**
   * RAFTIFY_EVENT_*; newer libraries may add numbers.
   */
  int32_t kind;
  /**
   * 0 or RAFTIFY_ERR_*.
   */
  int32_t status;
  /**
   * The number of commands in an APPLY. It is 1 in the answer to a query, and in a watched QUERY.
   */
  uint32_t count;
  /**
   * Reserved for the library; see raftify_event_version.
   */
  uint32_t reserved;
} raftify_event;

/**
 * The status of a call: 0 is success, a negative number is one of `RAFTIFY_ERR_*`. Newer libraries
 * may add numbers.
 */
typedef int32_t raftify_status;

/**
 * Tells the owner of a queue that there are records. See raftify_queue_new.
 */
typedef void (*raftify_wake_fn)(void *user_data);

/**
 * Frees the application's `user_data` after its last use.
 */
typedef void (*raftify_destroy_fn)(void *user_data);

/**
 * An initial member of the cluster, or a node to contact.
 */
typedef struct raftify_peer {
  /**
   * Must be greater than 0.
   */
  uint64_t id;
  /**
   * host:port, UTF-8.
   */
  const char *addr;
  size_t addr_len;
} raftify_peer;

/**
 * A command in a batch.
 */
typedef struct raftify_entry {
  uint64_t index;
  uint64_t term;
  /**
   * The leader's clock when it accepted the command, in microseconds since 1970. It never decreases along the
   * log.
   */
  uint64_t time_us;
  /**
   * The offset of the command's bytes from `data`.
   */
  uint64_t offset;
  /**
   * The length of the command in bytes.
   */
  uint32_t len;
  /**
   * 1 if the command's result is needed: a caller on this node is waiting for it, or the cluster compares
   * results (`verify_results`). 0 if only a failure must be reported.
   */
  uint32_t wanted;
  /**
   * The token of the proposal that is waiting for this result, if this node accepted it in this process. 0 if
   * there is no such proposal, or if its result must be returned to the library. See raftify_apply_told_packed.
   */
  uint64_t token;
} raftify_entry;

/**
 * Applies commands. See raftify_machine.
 */
typedef int32_t (*raftify_apply_fn)(void *user_data,
                                    const struct raftify_entry *entries,
                                    size_t count,
                                    const uint8_t *data,
                                    struct raftify_results *results);

/**
 * Writes out the state. See raftify_machine.
 */
typedef int32_t (*raftify_snapshot_fn)(void *user_data, struct raftify_snapshot_writer *writer);

/**
 * Replaces the state. See raftify_machine.
 */
typedef int32_t (*raftify_restore_fn)(void *user_data, struct raftify_snapshot_reader *reader);

/**
 * Answers a query. See raftify_machine.
 */
typedef int32_t (*raftify_query_fn)(void *user_data, const uint8_t *data, size_t len, struct raftify_results *answer);

/**
 * Returns the size of the state. See raftify_machine.
 */
typedef uint64_t (*raftify_state_size_fn)(void *user_data);

/**
 * Says whether a command frees space. See raftify_machine.
 */
typedef int32_t (*raftify_frees_space_fn)(void *user_data, const uint8_t *data, size_t len);

/**
 * Hashes a slice of the state. See raftify_machine.
 */
typedef int32_t (*raftify_digest_fn)(void *user_data,
                                     const uint8_t *cursor,
                                     size_t len,
                                     struct raftify_digest_writer *writer);

/**
 * A push-form state machine: the library calls these functions. All calls come from one thread that the node owns,
 * in log order, and never concurrently. The functions must not unwind (no C++ exception, no longjmp). They may
 * submit requests, but calls that close, free, wait or start are rejected (RAFTIFY_ERR_REENTRANT).
 *
 * Zero the struct first, then set struct_size to its size. The library treats fields that a shorter struct lacks
 * as NULL. It rejects a longer struct whose extra bytes are not zero. If struct_size is invalid (0, for example),
 * the library reads nothing else from the struct and calls none of its functions.
 */
typedef struct raftify_machine {
  /**
   * sizeof(raftify_machine).
   */
  uint32_t struct_size;
  uint32_t reserved;
  /**
   * The pointer that every function receives.
   */
  void *user_data;
  /**
   * Required. Applies `count` commands, in order. The bytes of entries[i] start at data + entries[i].offset. All
   * pointers are borrowed for the call.
   *
   * Set the outcome of command i with raftify_results_set(results, i, ...); otherwise its result is empty. A
   * command that fails must fail in the same way on every node: report the failure in its outcome, and still
   * return 0. Any other return value means that the state machine itself has failed (disk, memory), and stops
   * the node.
   */
  raftify_apply_fn apply;
  /**
   * Writes the state with raftify_snapshot_write, which may be called any number of times. Return 0. Any other
   * value discards the snapshot; the node keeps running and retries later. Without this function, there are no
   * snapshots and the log is never compacted.
   */
  raftify_snapshot_fn snapshot;
  /**
   * Replaces the state with the one that raftify_snapshot_read returns. Return 0; any other value stops the
   * node. Without this function, a node stops whenever it needs to restore: at every start with a snapshot, and
   * when a leader sends one.
   */
  raftify_restore_fn restore;
  /**
   * Optional. The library calls it exactly once, on any thread, after the last call to the other functions. If
   * raftify_node_start fails, it is called before that function returns, unless the cause is an invalid
   * struct_size.
   */
  raftify_destroy_fn destroy;
  /**
   * Optional: without it, the node rejects queries. Answers the query `data` from the current state, without
   * changing it. Set the answer, or an error message, with raftify_results_set(answer, 0, ...), and return 0.
   * Any other value tells the caller that the query has failed; the node keeps running. All pointers are
   * borrowed for the call.
   */
  raftify_query_fn query;
  /**
   * Optional: enables the state quota. Returns the size of the state in bytes. It is called after every
   * batch, so it must be cheap. Once every member has it, the cluster activates library format 2, and a
   * node without it can no longer start.
   */
  raftify_state_size_fn state_size;
  /**
   * Optional. Returns nonzero if the command `data` is accepted above the state quota, such as a delete.
   * It is called only on the leader, before the command is logged, and must change nothing.
   */
  raftify_frees_space_fn frees_space;
  /**
   * Optional: with it the members compare their states in the background. Hashes the slice of the state
   * that `cursor` names, and changes nothing. Give the result with raftify_digest_write, and return 0. On
   * any other number the node is left out of the pass, and continues. All pointers are borrowed for the call.
   */
  raftify_digest_fn digest;
} raftify_machine;

/**
 * One command for raftify_propose_many.
 */
typedef struct raftify_proposal {
  /**
   * 1 to 2^63 - 1.
   */
  uint64_t token;
  const uint8_t *data;
  size_t len;
} raftify_proposal;

/**
 * A membership change.
 */
typedef struct raftify_member_change {
  /**
   * RAFTIFY_MEMBER_*.
   */
  int32_t kind;
  /**
   * Must be 0.
   */
  uint32_t reserved;
  uint64_t id;
  /**
   * host:port, UTF-8; only for the kinds that take an address.
   */
  const char *addr;
  size_t addr_len;
} raftify_member_change;

/**
 * The outcome of one command: its result or its failure.
 */
typedef struct raftify_outcome {
  /**
   * The index of the command's entry. For 0, see RAFTIFY_EVENT_QUERY.
   */
  uint64_t index;
  /**
   * The result for the proposer, as bytes. If `failed` is nonzero, this is a UTF-8 error message
   * instead.
   */
  const uint8_t *data;
  size_t len;
  /**
   * Nonzero if the command failed. It must then fail in the same way on every node.
   */
  int32_t failed;
  /**
   * Must be 0.
   */
  uint32_t reserved;
} raftify_outcome;

/**
 * The hash of one named part of a slice, such as a table or a key.
 */
typedef struct raftify_digest_part {
  /**
   * The name that a report shows if nodes differ in this part: UTF-8, may be empty.
   */
  const char *label;
  size_t label_len;
  /**
   * At most 64 bytes.
   */
  const uint8_t *hash;
  size_t hash_len;
  /**
   * Optional: the cursor of a slice that divides this part further. That slice is only requested if
   * nodes differ in this part.
   */
  const uint8_t *finer;
  size_t finer_len;
} raftify_digest_part;

/**
 * The digest of one slice of the state. Zero the struct first. The simplest digest ignores the cursor, and has
 * one part with a hash of the whole state.
 *
 * A pass over the state starts with an empty cursor, and ends with a slice whose `next` is empty. All nodes hash
 * each slice at the same log index, and all get the leader's `next`. Commands run between slices, so accept any
 * earlier cursor. Limits: 8192 parts, 4096 bytes per cursor, and 1 MiB in total.
 */
typedef struct raftify_digest {
  /**
   * The parts, in order. They must depend only on the state and the cursor.
   */
  const struct raftify_digest_part *parts;
  size_t count;
  /**
   * The cursor of the next slice.
   */
  const uint8_t *next;
  size_t next_len;
  /**
   * Optional: why the slice could not be hashed, as UTF-8. The node is then left out of the pass.
   */
  const char *failure;
  size_t failure_len;
  /**
   * The fraction of the state that the pass has covered after this slice, from 0 to 1. Only for display.
   */
  double progress;
  /**
   * The time that hashing took, in seconds. Background checks rest for 60 times as long. In the push form,
   * leave it at 0 to have the callback measured.
   */
  double seconds;
  /**
   * Nonzero if this node cannot hash the slice now, but could in another pass.
   */
  int32_t abstains;
  /**
   * Must be 0.
   */
  uint32_t reserved;
} raftify_digest;

#ifdef __cplusplus
extern "C" {
#endif // __cplusplus

/**
 * Returns the ABI version of the loaded library. Compare it with the header's `RAFTIFY_ABI_VERSION`
 * before any other call.
 *
 * Threads: any. Blocks: no. Errors: none. Since: 0.1.0.
 */
uint32_t raftify_abi_version(void);

/**
 * Returns the version of the loaded library as a human-readable string, such as "0.10.0".
 *
 * Returns: a static, NUL-terminated string; do not free it.
 * Threads: any. Blocks: no. Errors: none. Since: 0.1.0.
 */
const char *raftify_version(void);

/**
 * Returns 1 if the loaded library is a development build, which is not optimised, and otherwise 0.
 *
 * Threads: any. Blocks: no. Errors: none. Since: 0.5.0.
 */
uint32_t raftify_is_development_build(void);

/**
 * Returns the name of a status: "ok", "InvalidConfig", "Timeout", ...; "unknown" for a number that
 * this library does not know.
 *
 * Returns: static text, NUL-terminated; never freed.
 * Threads: any. Blocks: no. Errors: none. Since: 0.1.0.
 */
const char *raftify_status_name(int32_t status);

/**
 * Returns the error's status code, or 0 for NULL.
 *
 * Threads: any. Blocks: no. Errors: none. Since: 0.1.0.
 */
int32_t raftify_error_code(const struct raftify_error *error);

/**
 * Returns the human-readable message in UTF-8: what failed, why, and what to do about it.
 *
 * Returns: text, NUL-terminated, that lives as long as `error`; "" for NULL.
 * Threads: any. Blocks: no. Errors: none. Since: 0.1.0.
 */
const char *raftify_error_message(const struct raftify_error *error);

/**
 * Returns whether the command is in the log even though the call failed. Use it to decide whether the
 * command can be retried.
 *
 * Returns: 1 if it is permanently committed; 0 if it is not and never will be; -1 if the outcome is
 *   unknown, and for NULL.
 * Threads: any. Blocks: no. Errors: none. Since: 0.1.0.
 */
int32_t raftify_error_committed(const struct raftify_error *error);

/**
 * Returns whether a retry is safe and may succeed: the request was definitely not executed, and the cause
 * may be temporary.
 *
 * Returns: 1 or 0; 0 for NULL.
 * Threads: any. Blocks: no. Errors: none. Since: 0.1.0.
 */
int32_t raftify_error_retryable(const struct raftify_error *error);

/**
 * Returns the id of the leader, if the error names one. The leader can handle the request that this node
 * could not.
 *
 * Returns: above 0; 0 if no leader is known, and for NULL.
 * Threads: any. Blocks: no. Errors: none. Since: 0.1.0.
 */
uint64_t raftify_error_leader_id(const struct raftify_error *error);

/**
 * Returns the address of that leader, host:port.
 *
 * Returns: text, NUL-terminated, that lives as long as `error`; "" if no leader is known, and for NULL.
 * Threads: any. Blocks: no. Errors: none. Since: 0.1.0.
 */
const char *raftify_error_leader_addr(const struct raftify_error *error);

/**
 * Returns all fields of the error as one JSON object: {"code":-8, "name":"Timeout",
 * "message":"...", "committed":true|false|null, "retryable":false, "leader_id":1|null,
 * "leader_addr":"..."|null, "path":"..."|null, "index":7|null, "field":"..."|null}.
 *
 * `committed` is true if the command is permanently in the log, false if it is not and never will be, and
 * null if the outcome is unknown. `retryable` means that the request was definitely not executed, and that
 * the cause may be temporary. A timeout also has "overloaded":true if the request was rejected shortly
 * before its deadline, because the cluster has too much work. Newer libraries may add keys.
 *
 * Returns: text, NUL-terminated, that lives as long as `error`; "null" for NULL.
 * Threads: any. Blocks: no. Errors: none. Since: 0.1.0.
 */
const char *raftify_error_json(const struct raftify_error *error);

/**
 * Creates an error object from the error in a record. A COMPLETION or CLOSED carries an error if its
 * status is not 0. Use this function to avoid parsing JSON.
 *
 * event: borrowed for the call; its `data` must still be valid, which it is until the next drain.
 * Returns: owned, free with raftify_error_free; NULL for NULL and for a record without an error.
 * Threads: any. Blocks: no. Errors: none. Since: 0.1.0.
 */
struct raftify_error *raftify_event_error(const struct raftify_event *event);

/**
 * Frees an error object, and the strings obtained from it. NULL is ignored.
 *
 * Threads: any, once. Blocks: no. Errors: none. Since: 0.1.0.
 */
void raftify_error_free(struct raftify_error *error);

/**
 * Frees a string that this library returned through a `char **` parameter. NULL is ignored.
 *
 * Threads: any, once. Blocks: no. Errors: none. Since: 0.1.0.
 */
void raftify_string_free(char *text);

/**
 * Creates a config with the default settings.
 *
 * Returns: owned, free with raftify_config_free. NULL only if there is a bug in the library.
 * Threads: any. Blocks: no. Errors: none. Since: 0.1.0.
 */
struct raftify_config *raftify_config_new(void);

/**
 * Sets one setting by name. Durations are in seconds ("0.1"), sizes are in bytes, and booleans are
 * "true" or "false". This function validates each value on its own; raftify_config_validate and
 * raftify_node_start validate the combination. See settings.md for details. The table lists every
 * setting with its default ("-" means none):
 *
 *   log_dir                       ./logs     parent of the node's data directory
 *   cluster_id                    default    cluster name; must match on all initial members
 *   initial_learners              -          ids of initial members that start as learners: "4,5"
 *   listen_addr                   -          address to listen on, if different from raft_addr
 *   secret                        -          the cluster's secret, or several: see below
 *   secret_file                   -          file with the same
 *   token                         -          a client's token, or several
 *   token_file                    -          file with the same
 *   insecure                      false      allow connections without TLS
 *   tls_cert                      -          PEM file with this side's certificate: see below
 *   tls_key                       -          PEM file with its private key
 *   tls_ca                        -          PEM file with the trusted CAs
 *   tls_server_name               -          name in the nodes' certificates, if not the host
 *   tls_require_role              false      reject certificates that have no role
 *   tls_roles                     -          roles of SPIFFE IDs: see below
 *   log_cache_size                67108864   bytes of applied entries that stay in memory
 *   log_engine                    segment    or "lmdb"; used when the directory is created
 *   disk_quota                    0          maximum size of the log; 0: no limit
 *   disk_reserve                  33554432   free disk space that commands which add data must leave
 *   tick_interval                 0.1        length of a tick
 *   request_timeout               5          timeout for RAFTIFY_TIMEOUT_DEFAULT
 *   conf_change_request_timeout   30         the same, for membership and leadership changes
 *   drain_timeout                 5          wait for the open transaction before a transfer or stop
 *   hung_write                    0          time until a write counts as hung; 0: 2 election timeouts
 *   hung_program                  0          the same, for an application that stops draining; 0: 3
 *   snapshot_entries              100000     snapshot after this many entries; 0: disabled
 *   snapshot_bytes                67108864   snapshot after this many bytes; 0: disabled
 *   snapshot_interval             0          snapshot after this much time; 0: disabled
 *   trailing_entries              1000000000  entries kept before a snapshot; their bytes are always limited
 *   max_proposal_size             16777216   maximum size of a command; must match on all nodes
 *   max_pending_proposals         100000     limit on pending proposals and reads on this node
 *   max_pending_bytes             268435456  limit on their total size
 *   max_reply_bytes               268435456  limit on bytes of results that clients have not read
 *   max_buffer_bytes              0          limit on all requests and results together; 0: sum of their limits
 *   max_cached_result_bytes       16777216   limit on bytes of results that sessions keep for retries
 *   max_unapplied_entries         1000000    limit on entries committed but not yet applied here
 *   max_inflight_bytes            67108864   limit on bytes in flight to one peer, and of clients' calls
 *   verify_results                false      nodes also compare the bytes of results
 *   verify_interval               1          least seconds between checks of the states; 0: on request
 *   digest_version                0          how the state machine hashes its state: see below
 *   terminate_on_remove           false      stop the node when it is removed
 *   accept_older_copy             false      see limits.md; set it for one start only
 *   versions                      -          supported state machine versions: see below
 *   activate_versions             false      activate the next version automatically
 *   switch_version                0          a version that needs equal bytes on all nodes: see below
 *   switch_blocker                -          why this node is not ready for that version: see below
 *   switch_checked_index          -          the request that its latest checks answer: see below
 *   format                        1          newest supported library format: see below
 *   requested_format              0          newest library format to activate: see below
 *   activate_format               true       the node may raise the library format: see below
 *   machine_paused                false      the state machine is paused: see below
 *   leader_job                    false      a job depends on this node's leadership: see below
 *   machine_progress              0          the index that a long batch has reached: see below
 *   renewal_prefixes              -          commands that go first under overload: see below
 *   reserved_prefix               -          commands that clients may not propose: see below
 *   admin_prefix                  -          calls that need the admin role: see below
 *   prepare                       never      when the leader's state machine judges commands: see below
 *   prepare_command_size          0          size of commands that are always judged: see below
 *   prepare_room                  -          bytes left below the state machine's own limit: see below
 *   snapshot_overhead             0          bytes of a snapshot beyond the reported size of the state
 *   store_disk_room               -          disk space that the state machine has: see below
 *   state_quota                   0          size of state that this member can hold; 0: no limit
 *   enforce_state_quota           true       reject commands at state_quota; false: only report it
 *   state_quota_is_derived        false      state_quota is a derived default: see below
 *   enforce_derived_quotas        false      enforce the voters' derived quotas: see below
 *   answers_queries               false      the state machine answers queries: see below
 *   language                      -          language of the state machine: see below
 *   store_kind                    -          what the state machine is: see below
 *   code                          -          fingerprint of the state machine's code: see below
 *   code_changed_at               0          last index that other code applied: see below
 *   code_checked_at               0          last index at which a replay is checked: see below
 *   code_id                       0          number that identifies the application's release: see below
 *   store_code_id                 0          number that identifies the code: see raftify_apply_doubtful
 *   code_edits                    -          what this release has edited: see below
 *   canary                        false      hold this node back if its release differs: see below
 *   code_error                    -          reported as the status's "error": see below
 *   code_notice                   -          reported as the status's "code_notice": see below
 *   store_notice                  -          reported as the status's "store_notice"; can be changed
 *   store_alarm                   -          reported as the status's "store_alarm"; can be changed
 *   shares                        -          JSON rows for the status's "shares"; can be changed
 *   election_timeout              -          election_tick in seconds; alone, it also sets the tick
 *   heartbeat_interval            -          heartbeat_tick in seconds
 *   election_tick                 10         ticks without a leader before an election
 *   heartbeat_tick                2          ticks between heartbeats
 *   min_election_tick             0          lower bound of the election timeout; 0: election_tick
 *   max_election_tick             0          its upper bound; 0: twice the lower bound
 *   check_quorum                  true       a leader steps down if it loses contact with a majority
 *   pre_vote                      true       a node checks that it could win before an election
 *   priority                      0          nodes with a higher value are preferred as leader
 *   max_size_per_msg              1048576    limit on bytes of entries in one message
 *   max_inflight_msgs             256        limit on messages in flight to one peer
 *   max_uncommitted_size          268435456  limit on bytes proposed but not yet committed
 *   max_committed_size_per_ready  16777216   limit on bytes passed to the state machine at a time
 *   log_level                     info       minimum severity of log records: see below
 *   applied_index                 -          for a durable state machine: see below
 *   session                       false      for clients: see raftify_client_new_with
 *   leader_timeout                -          for clients: see raftify_client_new_with
 *   connect_to                    -          for clients: see raftify_client_new_with
 *
 * "log_level": "off", "critical", "error", "warning", "info", "debug" or "trace".
 *
 * "applied_index": for a state machine that persists its own state. It declares that the state machine
 * has applied the log up to this index, and has the result on disk. The node then skips the restore and
 * delivers only later entries. If the log no longer goes back that far, the node asks the state machine
 * to restore a snapshot first. Without this setting, the state machine starts empty.
 *
 * "initial_learners": all other initial members are voters. Give every initial member the same list.
 *
 * "versions": the state machine versions that the application supports, comma-separated and oldest
 * first: "1,2". A version may be followed by a colon and a hexadecimal hash of its definition:
 * "1:9f3a,2:77b1". The hash detects applications that use the same number for different definitions.
 * Without this setting, the application supports version 1. See raftify_set_machine_version.
 *
 * "activate_versions": with "true", the next of these versions is activated automatically as soon as
 * every member supports it.
 *
 * "switch_version": the last of "versions", if its commands are valid only on a state with the same bytes
 * as the leader's. It needs prepare = always, library format 3, digests and snapshots. It is activated
 * automatically, from any earlier version, once every member supports it and a comparison has found no
 * difference. One member's snapshot then replaces the other states, as in raftify_repair. The state machine
 * must be able to restore and hash the states of all earlier versions.
 *
 * "switch_blocker", "switch_checked_index": these let the state machine check that it is ready for
 * "switch_version". While "switch_blocker" has a text, the node announces neither that version nor a library
 * format above 2. If "switch_checked_index" is set, initially to 0, the leader also waits for a final check.
 * Whenever the status's "switch_check_index" rises, repeat your checks. Then call raftify_node_set for
 * "switch_blocker", which an empty value clears, and afterwards set "switch_checked_index" to that index.
 *
 * "format": the newest library format that the state machine supports. Formats version the commands
 * of the Python package's own state machines, so other applications need it only for "prepare". A node stops with
 * RAFTIFY_ERR_FORMAT_TOO_NEW if its cluster uses a newer format. See RAFTIFY_EVENT_APPLY.
 *
 * "requested_format": the newest library format that the state machine wants activated. 0, or a number
 * above "format", means "format". The cluster activates a format once every member requests it, and that cannot be undone.
 * Request an older format than you support to keep the option of rolling back.
 *
 * "machine_paused": set this to "true" with raftify_node_set while a snapshot blocks the state machine, and
 * to "false" afterwards. Meanwhile, clients send their commands and queries to another member.
 *
 * "leader_job": set this to "true" while the application runs a job that a change of leader would cancel. The
 * node then does not hand over because its application is slow, only if it hangs. Since: 0.8.0.
 *
 * "machine_progress": during a long batch, set this to the last applied index about every 250 ms. The leader
 * can then tell overload from one slow command. Since: 0.7.0.
 *
 * "activate_format": with "false" the node does not raise the format of an existing cluster, until
 * raftify_node_set changes this to "true".
 *
 * "renewal_prefixes": byte strings in hexadecimal, separated by commas. An overloaded leader logs a
 * command that starts with one of them ahead of the waiting ones. Use it for cheap commands that renew leases.
 *
 * "reserved_prefix": bytes in hexadecimal. The node rejects a client's command that starts with them,
 * with RAFTIFY_ERR_INVALID_ARGUMENT. Members can still propose such commands. Use the same value on
 * all members.
 *
 * "admin_prefix": bytes in hexadecimal. Over TLS, the node rejects a client's command, query or watch that
 * starts with them with RAFTIFY_ERR_PERMISSION_DENIED, unless its certificate has the role admin or node. Without
 * TLS, every client may make such calls. Only the node that a client connects to checks this. This prefix may
 * start with "reserved_prefix": if "prepare" is "always", such commands are open to admins, and otherwise they stay
 * reserved. Use the same value on all members.
 *
 * "prepare": "never", "quota" or "always". With "always", the leader delivers every command as
 * RAFTIFY_EVENT_PREPARE before it logs it. With "quota" it does so only while the state has reached its
 * quota; see raftify_report_state_size. Both need a "format" of 2 or more, and take effect once every member
 * has it. In the push form, set the `state_size` callback of raftify_machine instead.
 *
 * "prepare_command_size", "prepare_room": with "prepare" set to "quota", these have the leader deliver
 * commands below the quota too. The first selects commands of at least that many bytes; 0 selects none.
 * The second selects all commands whenever the unapplied ones might add that many bytes to the state. Update
 * it with raftify_node_set before you answer an APPLY that has reduced it. Other commands may be delivered
 * along with the selected ones.
 *
 * "store_disk_room": "GROWTH FREEING REASON", or empty. Set it with raftify_node_set while the state machine has
 * less disk space than its node sees. The numbers are the bytes that commands may still take if they add data,
 * and if they free space. With "0 0", the node accepts no commands, and its status shows the reason.
 *
 * "state_quota": the cluster uses the smallest value among the members that enforce theirs, unless
 * raftify_set_state_quota has set one. A value with "state_quota_is_derived" is enforced only while its member is
 * a voter, and only by a leader that has "enforce_derived_quotas", which raftify_node_set can change.
 *
 * "answers_queries": with "true", the node delivers each query as RAFTIFY_EVENT_QUERY. Otherwise it
 * rejects queries. In the push form, set the `query` callback of raftify_machine instead.
 *
 * "digest_version": with a number above 0, the node asks for digests with RAFTIFY_EVENT_DIGEST. In the push
 * form, the `digest` callback implies 1. States are compared only while all members have the same number, so
 * raise it when you change how the state is hashed.
 *
 * "language": the state machine's programming language, including any version that its results may
 * depend on, such as "Node.js 22". Nodes report members whose languages differ.
 *
 * "store_kind": a name for the state machine that stays the same in all its versions. Two nodes reject each
 * other if both have set it, to different values.
 *
 * "code": any text of up to 16384 bytes. The status lists the members that announce another one. The
 * application decides what a difference means, and can report it by changing "code_error" or
 * "code_notice" with raftify_node_set. An empty value clears the report.
 *
 * "code_changed_at": the node sends its snapshot to a peer that lacks entries up to this index, so that
 * the peer does not apply them with the new code.
 *
 * "code_checked_at": the node takes no snapshot and answers no stale query before this index, so that the
 * state machine can still reject its replay. Since: 0.7.0.
 *
 * "canary": if this node's state differs from that of a majority whose "code_id" it has seen before its
 * own, it stops applying and serving, and its error quotes "code_edits". When it is started with another
 * "code_id", it saves a backup and installs the majority's snapshot. With the same one and without
 * "canary", it keeps its state.
 *
 * "secret", "secret_file", "token", "token_file" and "insecure": if they are not set, the library reads
 * RAFTIFY_SECRET, RAFTIFY_SECRET_FILE, RAFTIFY_ACCESS_TOKEN, RAFTIFY_ACCESS_TOKEN_FILE and RAFTIFY_INSECURE when
 * it creates a node or a client. An empty setting means none, whatever the variables say. A node that listens
 * beyond loopback does not start without a secret, certificates or "insecure". A secret comes from
 * raftify_secret_new, and enables mutual TLS 1.3 on all connections. A client takes the first that is given
 * of: the token setting, the secret setting, the token variable and the secret variable. Separate several
 * with commas or whitespace; two sides connect if they have one secret in common. A node reloads its file
 * within about a second, and closes the connections of a removed secret. With "insecure" as well, a node also
 * accepts callers without TLS, and a node or client dials in plaintext if the other side speaks no TLS.
 * Certificates exclude these settings, and the variables are then ignored. Since: 0.10.0.
 *
 * "tls_cert", "tls_key" and "tls_ca": paths of PEM files; set all three or none. They enable mutual
 * TLS 1.3 on all of the node's connections: each side presents a certificate issued by a CA in tls_ca.
 * A node's certificate must name the host of its raft_addr, or "tls_server_name" if all nodes share one
 * name. The node reads the files at startup, and reloads them before a connection if they have changed.
 * If the new files are unusable, it keeps using the previous certificates. A certificate may carry a role,
 * in a subject alternative name such as URI:raftify-role:client. The roles are node, admin, client and
 * read-only. A request that the role does not allow fails with RAFTIFY_ERR_PERMISSION_DENIED. A certificate
 * without a role has all rights, unless "tls_require_role" is set. But if the node's own certificate has a role,
 * one without a role whose extended key usage lacks serverAuth is a client.
 *
 * "tls_roles": gives roles to certificates whose only URI is a SPIFFE ID, as ID=ROLE separated by commas:
 * "spiffe://example.org/raft=node,spiffe://example.org/web=client". Other certificates then need a role of
 * their own.
 *
 * name, value: UTF-8, borrowed for the call.
 * error: optional; receives an error object on failure.
 * Threads: any. Blocks: no. Errors: INVALID_CONFIG (the error names the field), INVALID_ARGUMENT,
 *   FORKED. Since: 0.1.0.
 */
raftify_status raftify_config_set(struct raftify_config *config,
                                  const char *name,
                                  size_t name_len,
                                  const char *value,
                                  size_t value_len,
                                  struct raftify_error **error);

/**
 * Checks that the settings are consistent with each other.
 *
 * error: optional; receives an error object that names the field, the value and how to fix it.
 * Threads: any. Blocks: no. Errors: INVALID_CONFIG, INVALID_ARGUMENT, FORKED. Since: 0.1.0.
 */
raftify_status raftify_config_validate(const struct raftify_config *config, struct raftify_error **error);

/**
 * Frees the config; NULL is ignored. Nodes that were started with it keep their own copy.
 *
 * Threads: any, once. Blocks: no. Errors: none. Since: 0.1.0.
 */
void raftify_config_free(struct raftify_config *config);

/**
 * Generates a secret for a cluster. Give every node the same one, as "secret" or in RAFTIFY_SECRET.
 *
 * out: receives ASCII text, NUL-terminated; owned, free with raftify_string_free.
 * out_len: optional; receives its length without the NUL.
 * error: optional; receives an error object on failure.
 * Threads: any. Blocks: no. Errors: INVALID_ARGUMENT. Since: 0.10.0.
 */
raftify_status raftify_secret_new(char **out, size_t *out_len, struct raftify_error **error);

/**
 * Creates a token, with which a client has one role. Its holder can neither derive another token nor act
 * as a node. It is valid for as long as the nodes have its secret.
 *
 * config: borrowed for the call. It names the secret, or else the environment variables do. With several
 *   secrets, the result has a token for each, separated by commas.
 * role: "admin", "client" or "read-only"; borrowed for the call.
 * out, out_len, error: as for raftify_secret_new.
 * Threads: any. Blocks: while it reads "secret_file". Errors: INVALID_ARGUMENT, INVALID_CONFIG (no usable
 *   secret), FORKED. Since: 0.10.0.
 */
raftify_status raftify_token_new(const struct raftify_config *config,
                                 const char *role,
                                 size_t role_len,
                                 char **out,
                                 size_t *out_len,
                                 struct raftify_error **error);

/**
 * Starts a runtime. It has one worker thread.
 *
 * out: receives the runtime on success; owned, free with raftify_runtime_free.
 * error: optional; receives an error object on failure.
 * Threads: any. Blocks: no. Errors: INVALID_ARGUMENT, INTERNAL (out of threads or file descriptors).
 *   Since: 0.1.0.
 */
raftify_status raftify_runtime_new(struct raftify_runtime **out, struct raftify_error **error);

/**
 * Stops the runtime's thread and frees the runtime; NULL is ignored. Free all of its nodes and clients
 * first.
 *
 * Threads: any. Blocks: until the thread exits, for at most 2 s.
 * Returns: 0 on success. CLOSED if the runtime was already freed. INVALID_ARGUMENT if a node or client
 *   still uses it, or REENTRANT inside a callback; in both cases the call has no effect. TIMEOUT if the
 *   thread did not exit; the thread is abandoned and the handle is invalid. FORKED in a forked child;
 *   the handle is invalid. Since: 0.1.0.
 */
raftify_status raftify_runtime_free(struct raftify_runtime *runtime);

/**
 * Creates a queue.
 *
 * wake_kind: RAFTIFY_WAKE_*; how the queue's owner learns that there are records.
 * wake: for RAFTIFY_WAKE_CALLBACK; called from the library's threads, or from inside raftify_queue_drain
 *   when it leaves records behind. It must not block or unwind, and should only wake the thread that
 *   drains (raftify_queue_drain returns 0 inside it). A call may be spurious, but no wake-up is ever
 *   missed.
 * user_data: passed to `wake` and `destroy`.
 * destroy: optional; called exactly once, on any thread, after the last use of `user_data`. If this call
 *   fails, `destroy` runs before it returns.
 * out: receives the queue on success; owned, free with raftify_queue_free.
 * error: optional; receives an error object on failure.
 * Threads: any. Blocks: no. Errors: INVALID_ARGUMENT, INTERNAL (no descriptor is available). Since: 0.1.0.
 */
raftify_status raftify_queue_new(int32_t wake_kind,
                                 raftify_wake_fn wake,
                                 void *user_data,
                                 raftify_destroy_fn destroy,
                                 struct raftify_queue **out,
                                 struct raftify_error **error);

/**
 * Returns the descriptor that is readable while the queue may hold records. Add it to poll, epoll,
 * kqueue or an event loop; do not read or close it.
 *
 * Returns: the descriptor, which lives as long as the queue; -1 if the queue does not use RAFTIFY_WAKE_FD,
 *   for NULL, and in a forked child.
 * Threads: any. Blocks: no. Errors: none. Since: 0.1.0.
 */
int32_t raftify_queue_fd(const struct raftify_queue *queue);

/**
 * Removes up to `capacity` records from the queue, oldest first. It clears the signal, and signals again
 * if records remain. It also frees the data of the records that the previous drain returned.
 *
 * out: receives the records; their `data` is borrowed until the queue is drained again or freed.
 * Returns: the number of records; 0 if the queue is empty, for NULL, for capacity 0, inside a callback,
 *   and in a forked child.
 * Threads: any, but one at a time per queue. Blocks: no. Errors: none. Since: 0.1.0.
 */
size_t raftify_queue_drain(struct raftify_queue *queue, struct raftify_event *out, size_t capacity);

/**
 * Returns the number of queued records.
 *
 * Returns: the count; 0 for NULL and in a forked child.
 * Threads: any. Blocks: no. Errors: none. Since: 0.1.0.
 */
size_t raftify_queue_len(const struct raftify_queue *queue);

/**
 * Waits until the queue holds a record. This works with every kind of queue.
 *
 * timeout_ms: milliseconds; a negative value waits indefinitely.
 * Threads: any number. Blocks: yes.
 * Returns: 0 when there is a record; RAFTIFY_ERR_TIMEOUT; RAFTIFY_ERR_CLOSED once the queue is freed,
 *   which releases all waiting threads; INVALID_ARGUMENT for NULL; REENTRANT inside a callback; FORKED.
 *   Since: 0.1.0.
 */
raftify_status raftify_queue_wait(struct raftify_queue *queue, int64_t timeout_ms);

/**
 * Frees the queue and drops its remaining records. NULL is ignored. Nodes and clients that use the queue
 * may outlive it: their later records are dropped without a wake-up. One last call to `wake` may happen
 * after this function returns, if another thread was about to make it. `destroy` runs after that call.
 *
 * Threads: any, but not while another thread uses record data. Blocks: no.
 * Returns: 0; CLOSED if it was already freed; REENTRANT inside a callback, where the call has no effect;
 *   FORKED in a forked child, where the handle is invalid. Since: 0.1.0.
 */
raftify_status raftify_queue_free(struct raftify_queue *queue);

/**
 * Returns the state machine version that applies the commands of an APPLY. An APPLY without commands activates
 * this version.
 *
 * event: borrowed for the call.
 * Returns: 1 or higher; 0 if the application declares no versions, for other records, and for NULL.
 * Threads: any. Blocks: no. Errors: none. Since: 0.1.0.
 */
uint32_t raftify_event_version(const struct raftify_event *event);

/**
 * Opens and checks the node's data directory, `<log_dir>/node-<id>`, and starts the node. The node
 * then restores its own snapshot, starts listening, and reports that it is ready with a COMPLETION for
 * token 0. Requests that are submitted earlier wait until then. The directory and `peers` determine
 * which cluster the node joins or bootstraps; see limits.md.
 *
 * The node's records may reach the queue before this call returns. A thread that answers them must
 * wait until `out` is set.
 *
 * runtime, queue, config: borrowed for the call. The node keeps the queue alive and copies the
 *   settings. Free the node before the runtime.
 * node_id: greater than 0. When bootstrapping a cluster, this id and all ids in `peers` must be at
 *   most 2^63 - 1.
 * raft_addr: the host:port that other members connect to; UTF-8, borrowed for the call.
 * peers, peer_count: the cluster's initial members, including this node; borrowed for the call. Pass
 *   the same list to each of them. A new cluster starts once all its voters have answered, and a
 *   cluster of one adds the listed voters. A new node that is not in the list waits until a member adds it.
 * peers_given: 1 to use `peers`, even if it is empty. 0 to give no list; peer_count must then be 0.
 *   With no list and an empty directory, node 1 bootstraps a single-node cluster, and any other node
 *   waits until a member adds it.
 * machine: the state machine in push form, copied; or NULL for the pull form, in which APPLY, SNAPSHOT
 *   and RESTORE arrive in the queue. Its `destroy` runs exactly once, even if this call fails (see
 *   raftify_machine).
 * out: receives the node on success; owned, free with raftify_node_free.
 * error: optional; receives an error object on failure.
 * Threads: any; not inside a callback. Blocks: while it opens and scans the directory. Other threads
 *   may call `wake` during that time, so `wake` must not wait for the thread that makes this call.
 * Errors: INVALID_CONFIG, INVALID_ARGUMENT, STORAGE, DISK_FULL, CORRUPT_DATA, WRONG_DIRECTORY,
 *   DIRECTORY_IN_USE, FORMAT_TOO_NEW, STATE_DIVERGED (the state machine's own state includes a command
 *   whose outcome here differed from the majority's; the message explains how to replace that state),
 *   TLS, CLOSED (the runtime has shut down), REENTRANT, FORKED, INTERNAL. Since: 0.1.0.
 */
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

/**
 * Returns the number that identifies this node in the `source` field of its records. It is unique
 * among all nodes and clients in this process.
 *
 * Returns: a number greater than 0, or 0 for NULL.
 * Threads: any. Blocks: no. Errors: none. Since: 0.1.0.
 */
uint64_t raftify_node_number(const struct raftify_node *node);

/**
 * Returns the node's status as JSON: {"node_id", "addr", "role", "term", "leader_id",
 * "last_index", "commit_index", "applied_index", "snapshot_index", "voters", "learners",
 * "peers":{"2":{"addr", "match_index", "lag", "connected", "last_seen", "refused"}}, "error",
 * "uptime", "held_index", "durations":{"bounds", "sync":{"counts", "seconds"}, "commit":{"counts",
 * "seconds"}}}. Newer versions of the library may add keys.
 *
 * "role" is "leader", "follower", "candidate", "learner", "waiting" (not a member yet), "removed" or
 * "stopped". "error" is the reason why the node stopped or is kept out of its cluster, or null.
 * "held_index" is the last index that was in the node's log at startup. "release" is the version of the
 * library, for the node and for each peer that has announced it. "security" says how callers identify
 * themselves: "certificates", "secret", "secret_or_plaintext" or "plaintext".
 * With certificates, "certificate_expires" is when the
 * node's certificate or an intermediate that it needs expires, in seconds since 1970, and "certificate_renewal_due" is
 * when the warnings about that begin. "certificate_path" has the subject of the "intermediate" that is due first, or
 * null if the node's own certificate is, and that of the "ca", with "ca_expires" and "ca_renewal_due".
 * "log_time_ahead" is the number of seconds by which the time of the log is
 * ahead of the node's clock, if that is at least 5.
 *
 * A peer has a "connection_error" while the node cannot connect to it, as when its name does not resolve. It has none
 * if it is "refused", or if nothing listens at its address.
 *
 * "replies" has the "size" in bytes of the results that clients have not read yet, and its "limit" (max_reply_bytes).
 * Of the results that did not fit, "delayed" counts those of queries, and "dropped" those of commands.
 *
 * "shares":[{"resource", "name", "limit", "used", "within"}] lists parts of the node's "memory" or "disk", in bytes.
 * "used" is null if it is not measured, and "within" is null or names the share that contains this one. The library
 * reports "buffers" (max_buffer_bytes), its parts "calls", "pending", "uncommitted" and "replies", "log_cache" and
 * "cached_results". A command can count towards several parts. The rows of the setting "shares" follow.
 *
 * "slow_members":[{"node_id", "cause", "delay"}] is present while members are much slower than a voter. "cause" is
 * "disk", "application" or "process", and "delay" is in seconds.
 *
 * "overloaded" is true for 5 seconds after the node has rejected a call that waited until shortly before its
 * deadline, and "overload_timeouts" counts such calls on this node. "sustained_overload" is true if such
 * rejections have continued for 5 seconds, not counting calls with a timeout well below a second.
 *
 * "awaited_voters" is present while the node waits for voters in its peers: to bootstrap a cluster, or to add them to a
 * cluster of one, which rejects writes until then. "error" says what to do.
 *
 * "failing_tasks":[{"name", "failures", "reason"}] is present while background tasks, such as "snapshot", keep
 * failing. "failures" counts the attempts since the last success. See also raftify_node_report_task.
 *
 * "durations" holds two histograms: log writes, including the sync, and commits on the leader. "bounds"
 * lists the upper bounds of the buckets, in seconds. "counts" has one count per bucket, and one more for
 * values above the last bound. "seconds" is the sum of all values.
 *
 * If state machine versions are in use, there is also "versions":{"in_force", "since_index",
 * "known":{"1":[1,2]}}. "in_force" is the active version. The optional "hashes" has the hashes of the last
 * 64 activations in hex, by the index of their entries. "known" lists the versions that each member
 * supports, as far as this node knows. "refused" is present if the state machine could not switch to
 * the active version.
 *
 * Once a member supports a library format above 1, there is "format":{"active", "since_index",
 * "supported":{"1":2}, "waiting_for":[3]}. "waiting_for" lists the members that block a newer format.
 * "cluster" is the random id that the cluster got when it was bootstrapped or restored.
 * "languages" is a string that is present if the members' state machines run in different languages.
 * "canary":{"label":"…", "index":7, "majority":[2,3], "healing":false} is present while the node is held
 * back because its state is invalid. "outvoted":{"label":"…", "index":7, "majority":[2,3]} is present instead
 * if the node is held back until a repair, because its state differs from that majority's.
 * "other_code":{"2":"…"} has the "code" setting of each connected member where it differs from this node's,
 * and "code_notice", "store_notice" and "store_alarm" are present if those settings are. Until a switch begins,
 * there are also "switch_blocker" and "switch_check_index", if the state machine makes checks for it: see
 * raftify_config_set.
 *
 * If the state machine reports its size, there is "quota":{"size", "limit", "enforced"}. "size" and "limit"
 * are in bytes, and "limit" is null if the cluster has no state quota.
 *
 * If members compute state digests, there is "verification":{"waiting_for", "running":{"started_index",
 * "slices", "progress"}, "last":{"started_index", "finished_index", "time", "slices", "compared", "skipped"},
 * "differences":[{"label", "index", "groups"}]}. "waiting_for" lists the members without the same digests, which
 * block all checks. "running" and "last" describe passes, and may be null. The states differ unless "differences"
 * is empty.
 *
 * "verification" also has "replaced_states":[{"index", "source", "backup"}] until you call
 * raftify_acknowledge_replaced_states.
 *
 * After raftify_repair there is "repair":{"index", "source", "waiting_for", "phase", "backup", "error"}.
 * "waiting_for" lists the members that have not finished. "phase" is this node's step: "snapshot", "backup",
 * "transfer" or "done".
 *
 * After raftify_erase there is "erasure":{"index", "waiting_for", "absent", "obstacles", "saved_states",
 * "has_store_files"}. "waiting_for" lists the members that have not confirmed it, and "absent" the subset that this
 * node cannot reach. "obstacles" says by member why it cannot continue, and "saved_states" lists the files that remain in
 * its `backups/`. If "has_store_files" is true, the state machine is durable, and must erase its own files.
 *
 * The status can be slightly stale. Right after a COMPLETION, its indexes may not have caught up yet.
 *
 * out: receives UTF-8 text, NUL-terminated; owned, free with raftify_string_free.
 * len: optional; receives its length without the NUL.
 * error: optional; receives an error object on failure.
 * Threads: any, also inside a callback. Blocks: no. Errors: INVALID_ARGUMENT, FORKED, INTERNAL.
 *   Since: 0.1.0.
 */
raftify_status raftify_node_status(struct raftify_node *node,
                                   char **out,
                                   size_t *len,
                                   struct raftify_error **error);

/**
 * Sets the minimum severity of future RAFTIFY_EVENT_LOG records. The level names are the same as for
 * the "log_level" setting.
 *
 * level: UTF-8, borrowed for the call.
 * error: optional; receives an error object on failure.
 * Threads: any. Blocks: no. Errors: INVALID_CONFIG, INVALID_ARGUMENT, FORKED. Since: 0.1.0.
 */
raftify_status raftify_node_set_log_level(struct raftify_node *node,
                                          const char *level,
                                          size_t level_len,
                                          struct raftify_error **error);

/**
 * Changes one setting of a running node: "request_timeout", "conf_change_request_timeout",
 * "snapshot_entries", "snapshot_bytes", "snapshot_interval", "trailing_entries" or "verify_interval". Values have the same
 * format as for raftify_config_set. The change lasts until the node stops.
 *
 * name, value: UTF-8, borrowed for the call.
 * error: optional; receives an error object that names the field, the value and how to fix it.
 * Threads: any. Blocks: no. Errors: INVALID_CONFIG, INVALID_ARGUMENT, CLOSED, FORKED. Since: 0.1.0.
 */
raftify_status raftify_node_set(struct raftify_node *node,
                                const char *name,
                                size_t name_len,
                                const char *value,
                                size_t value_len,
                                struct raftify_error **error);

/**
 * Reports how an attempt of one of the application's background tasks has ended. A task that keeps failing is among
 * the status's "failing_tasks", and makes the cluster unhealthy, until it succeeds or the node stops.
 *
 * name: UTF-8, not empty, borrowed for the call. It becomes a metric's label, so use a few fixed names.
 * outcome: one of the RAFTIFY_TASK_ constants.
 * reason: why it failed, and what to do; UTF-8, borrowed for the call. The first 1000 characters are kept.
 * error: optional; receives an error object on failure.
 * Threads: any. Blocks: no. Errors: INVALID_ARGUMENT, CLOSED, FORKED. Since: 0.6.0.
 */
raftify_status raftify_node_report_task(struct raftify_node *node,
                                        const char *name,
                                        size_t name_len,
                                        int32_t outcome,
                                        const char *reason,
                                        size_t reason_len,
                                        struct raftify_error **error);

/**
 * Starts shutting down the node. Pending requests complete with RAFTIFY_ERR_CLOSED, unless their outcome
 * becomes known first. CLOSED is the node's last record. A second call has no effect.
 *
 * timeout_ms: the time allowed for a graceful shutdown (finishing a transaction or a write, transferring
 *   leadership). After that, the node is stopped forcibly. -1 means no limit, and -2 means 5 s.
 * Threads: any; not inside a callback. Blocks: no. Errors: INVALID_ARGUMENT, REENTRANT, FORKED.
 *   Since: 0.1.0.
 */
raftify_status raftify_node_close(struct raftify_node *node, int64_t timeout_ms);

/**
 * Frees the node; NULL is ignored. If the node is still open, it is stopped forcibly and its pending
 * requests complete with RAFTIFY_ERR_CLOSED. To shut down gracefully, first call raftify_node_close and
 * drain the queue until CLOSED arrives.
 *
 * Threads: any; not inside a callback. Blocks: until the node's threads exit, for at most 2 s.
 * Returns: 0 on success. CLOSED if the node was already freed. TIMEOUT if a thread did not exit (a write
 *   to a hung disk, or a callback that does not return); the thread is abandoned and the handle is
 *   invalid. REENTRANT inside a callback; the call has no effect. FORKED in a forked child; the handle
 *   is invalid. Since: 0.1.0.
 */
raftify_status raftify_node_free(struct raftify_node *node);

/**
 * Proposes a command. COMPLETION: `data` is the result that this node's state machine returned for the
 * command, and `index` and `term` identify its log entry.
 *
 * token: your id for this request, from 1 to 2^63 - 1. Avoid reusing a token while it is pending.
 * data: copied; may be NULL if len is 0.
 * timeout_ms: milliseconds, RAFTIFY_TIMEOUT_NONE or RAFTIFY_TIMEOUT_DEFAULT.
 * error: optional; receives an error object on failure.
 * Threads: any, also inside a callback. Blocks: no.
 * Immediate errors (no COMPLETION): INVALID_ARGUMENT, PROPOSAL_TOO_LARGE, OVERLOADED, CLOSED,
 *   FORKED. Since: 0.1.0.
 */
raftify_status raftify_propose(struct raftify_node *node,
                               uint64_t token,
                               const uint8_t *data,
                               size_t len,
                               int64_t timeout_ms,
                               struct raftify_error **error);

/**
 * Proposes several commands in order. Either all are accepted or none is. Each gets its own COMPLETION.
 *
 * proposals, count: copied, including the data that they point to.
 * timeout_ms, error: as for raftify_propose; they apply to the whole batch.
 * Threads: any, also inside a callback. Blocks: no.
 * Immediate errors (no COMPLETION): INVALID_ARGUMENT, PROPOSAL_TOO_LARGE, OVERLOADED, CLOSED,
 *   FORKED. Since: 0.1.0.
 */
raftify_status raftify_propose_many(struct raftify_node *node,
                                    const struct raftify_proposal *proposals,
                                    size_t count,
                                    int64_t timeout_ms,
                                    struct raftify_error **error);

/**
 * Like raftify_propose_many, but the commands are concatenated in one buffer and have consecutive
 * tokens.
 *
 * first_token: the token of the first command.
 * data, len: the concatenated commands; copied; may be NULL if len is 0.
 * lens, count: the length of each command, in order; copied. The lengths must add up to `len`.
 * timeout_ms, error: as for raftify_propose; they apply to the whole batch.
 * Threads: any, also inside a callback. Blocks: no.
 * Immediate errors (no COMPLETION): INVALID_ARGUMENT, PROPOSAL_TOO_LARGE, OVERLOADED, CLOSED,
 *   FORKED. Since: 0.1.0.
 */
raftify_status raftify_propose_row(struct raftify_node *node,
                                   uint64_t first_token,
                                   const uint8_t *data,
                                   size_t len,
                                   const uint64_t *lens,
                                   size_t count,
                                   int64_t timeout_ms,
                                   struct raftify_error **error);

/**
 * Like raftify_propose_row, for the commands of separate calls. An overloaded leader admits them one by
 * one, whereas it admits all commands of raftify_propose_row or raftify_propose_many together.
 *
 * first_token, data, len, lens, count, timeout_ms, error: as for raftify_propose_row.
 * Threads: any, also inside a callback. Blocks: no.
 * Immediate errors (no COMPLETION): INVALID_ARGUMENT, PROPOSAL_TOO_LARGE, OVERLOADED, CLOSED,
 *   FORKED. Since: 0.7.0.
 */
raftify_status raftify_propose_each_row(struct raftify_node *node,
                                        uint64_t first_token,
                                        const uint8_t *data,
                                        size_t len,
                                        const uint64_t *lens,
                                        size_t count,
                                        int64_t timeout_ms,
                                        struct raftify_error **error);

/**
 * Like raftify_propose, but retries the command until its deadline while the outcome is unknown, for
 * example after the leader is lost. Retries are deduplicated, so the command is applied at most once.
 *
 * Deduplication uses a session, which the first such command opens. The session ends with the node, so
 * a command that you propose again after a restart counts as a new command. The cluster keeps the 4096
 * most recently used sessions. If it evicts this session while the outcome of an attempt is unknown,
 * the command fails with RAFTIFY_ERR_SESSION_EXPIRED. If only the result has been discarded, it fails
 * with RAFTIFY_ERR_RESULT_LOST. Up to 1024 commands are in flight at a time, counted from the oldest
 * unanswered one; the rest wait in the node.
 *
 * token, data, len, timeout_ms, error: as for raftify_propose.
 * Threads: any, also inside a callback. Blocks: no.
 * Immediate errors (no COMPLETION): INVALID_ARGUMENT, PROPOSAL_TOO_LARGE, OVERLOADED, CLOSED,
 *   FORKED. Since: 0.1.0.
 */
raftify_status raftify_propose_in_session(struct raftify_node *node,
                                          uint64_t token,
                                          const uint8_t *data,
                                          size_t len,
                                          int64_t timeout_ms,
                                          struct raftify_error **error);

/**
 * Proposes several commands, each as with raftify_propose_in_session. Pass them as for
 * raftify_propose_row. They reach the log in order.
 *
 * first_token, data, len, lens, count, timeout_ms, error: as for raftify_propose_row.
 * Threads: any, also inside a callback. Blocks: no.
 * Immediate errors (no COMPLETION): INVALID_ARGUMENT, PROPOSAL_TOO_LARGE, OVERLOADED, CLOSED,
 *   FORKED. Since: 0.1.0.
 */
raftify_status raftify_propose_in_session_row(struct raftify_node *node,
                                              uint64_t first_token,
                                              const uint8_t *data,
                                              size_t len,
                                              const uint64_t *lens,
                                              size_t count,
                                              int64_t timeout_ms,
                                              struct raftify_error **error);

/**
 * Withdraws requests to this node whose results you no longer need. Each still gets its COMPLETION, with
 * RAFTIFY_ERR_CLOSED unless it has already been answered. A request that was already sent may still take
 * effect. A command from raftify_propose_in_session is not retried, and can no longer be applied once a
 * later command has been.
 *
 * tokens, count: the tokens of the requests; copied. Tokens that are not pending are ignored.
 * error: optional; receives an error object on failure.
 * Threads: any, also inside a callback. Blocks: no. Errors: INVALID_ARGUMENT, CLOSED, FORKED.
 *   Since: 0.1.0.
 */
raftify_status raftify_withdraw(struct raftify_node *node,
                                const uint64_t *tokens,
                                size_t count,
                                struct raftify_error **error);

/**
 * Prepares a linearizable read. COMPLETION: this node's state machine has applied every command that
 * was acknowledged anywhere before this call, and `index` is the entry that it has reached. `data` is
 * empty; read your state machine directly.
 *
 * token, timeout_ms, error: as for raftify_propose.
 * Threads: any, also inside a callback. Blocks: no. Immediate errors (no COMPLETION):
 *   INVALID_ARGUMENT, OVERLOADED, CLOSED, FORKED. Since: 0.1.0.
 */
raftify_status raftify_read(struct raftify_node *node,
                            uint64_t token,
                            int64_t timeout_ms,
                            struct raftify_error **error);

/**
 * Prepares several linearizable reads. Either all are accepted or none is. Each gets its own COMPLETION.
 *
 * tokens, count: copied; each as for raftify_propose.
 * timeout_ms, error: as for raftify_propose; they apply to the whole batch.
 * Threads: any, also inside a callback. Blocks: no. Immediate errors (no COMPLETION):
 *   INVALID_ARGUMENT, OVERLOADED, CLOSED, FORKED. Since: 0.1.0.
 */
raftify_status raftify_read_many(struct raftify_node *node,
                                 const uint64_t *tokens,
                                 size_t count,
                                 int64_t timeout_ms,
                                 struct raftify_error **error);

/**
 * Runs a read-only query on the state machine. COMPLETION: `data` is the answer from this node's state
 * machine, `index` and `term` are the values to pass to the next call, and `count` is 1.
 *
 * If `seen` is NULL, the answer reflects everything that was acknowledged anywhere before this call.
 *
 * To watch a query, point `seen` at the `term` of the last answer, and pass its `index` as `not_before`.
 * The COMPLETION then arrives when the answer changes, at most once every 50 ms. If nothing has changed
 * by the deadline, the COMPLETION has the same `term` and no `data`; call again to keep watching.
 * Intermediate answers may be skipped, but an answer is never older than the previous one, even if that
 * came from another node.
 *
 * data, len: the query, in your state machine's own format; copied.
 * not_before: the `index` of the last answer, or 0 if there is none.
 * seen: NULL, or a pointer to the `term` of the last answer; borrowed for the call.
 * token, timeout_ms, error: as for raftify_propose. A failed query is always reported as not committed.
 * Threads: any, also inside a callback. Blocks: no.
 * Immediate errors (no COMPLETION): INVALID_ARGUMENT, PROPOSAL_TOO_LARGE, OVERLOADED, CLOSED, FORKED.
 * Errors in the COMPLETION include: APPLY_FAILED, with the state machine's error message; TIMEOUT, also
 *   if the application did not answer; INVALID_ARGUMENT if it does not answer queries; RESULT_LOST if
 *   the answer is too large. Since: 0.1.0.
 */
raftify_status raftify_query(struct raftify_node *node,
                             uint64_t token,
                             const uint8_t *data,
                             size_t len,
                             uint64_t not_before,
                             const uint64_t *seen,
                             int64_t timeout_ms,
                             struct raftify_error **error);

/**
 * Reserves an id for the node at `addr`, or returns the id that it already has. COMPLETION: `data` is a
 * ticket as JSON: {"reserved_id", "raft_addr", "leader_id", "leader_addr", "peers":{id: addr},
 * "incarnation"}. Start the new node with "reserved_id" as its id and without peers, then pass the whole
 * ticket to raftify_join. The ticket is needed only once: after a restart, the node finds its cluster
 * in its data directory.
 *
 * addr: host:port of the joining node, or empty if it is not known yet; UTF-8, copied.
 * token, timeout_ms, error: as for raftify_propose.
 * Threads: any, also inside a callback. Blocks: no. Immediate errors (no COMPLETION):
 *   INVALID_ARGUMENT, OVERLOADED, CLOSED, FORKED. Since: 0.1.0.
 */
raftify_status raftify_reserve_id(struct raftify_node *node,
                                  uint64_t token,
                                  const char *addr,
                                  size_t addr_len,
                                  int64_t timeout_ms,
                                  struct raftify_error **error);

/**
 * Joins the cluster named in the ticket. The node starts as a learner, and becomes a voter once it has
 * caught up. COMPLETION: the node is a voter; `data` is as for raftify_change_members. The request
 * completes immediately if the node is already a voter, or is meant to remain a learner.
 *
 * ticket_json: UTF-8, copied.
 * timeout_ms: as for raftify_propose, but RAFTIFY_TIMEOUT_DEFAULT limits only the wait for a leader. While
 *   a leader is serving the node, the request continues for up to 600 s, to allow for a large state.
 * token, error: as for raftify_propose.
 * Threads: any, also inside a callback. Blocks: no. Immediate errors (no COMPLETION):
 *   INVALID_ARGUMENT, OVERLOADED, CLOSED, FORKED. Since: 0.1.0.
 */
raftify_status raftify_join(struct raftify_node *node,
                            uint64_t token,
                            const char *ticket_json,
                            size_t len,
                            int64_t timeout_ms,
                            struct raftify_error **error);

/**
 * Changes the membership. All changes are made atomically, using joint consensus. COMPLETION: `data` is
 * the new membership as JSON: {"members":[{"id","addr","promote"}], "voters":[ids],
 * "learners":[ids], ...}.
 *
 * changes, count: at least one change; copied, including the addresses.
 * token, timeout_ms, error: as for raftify_propose.
 * Threads: any, also inside a callback. Blocks: no. Immediate errors (no COMPLETION):
 *   INVALID_ARGUMENT, OVERLOADED, CLOSED, FORKED. Since: 0.1.0.
 */
raftify_status raftify_change_members(struct raftify_node *node,
                                      uint64_t token,
                                      const struct raftify_member_change *changes,
                                      size_t count,
                                      int64_t timeout_ms,
                                      struct raftify_error **error);

/**
 * Permanently removes this node from its cluster. Its id is never reused. COMPLETION: the node has been
 * removed.
 *
 * token, timeout_ms, error: as for raftify_propose.
 * Threads: any, also inside a callback. Blocks: no. Immediate errors (no COMPLETION):
 *   INVALID_ARGUMENT, OVERLOADED, CLOSED, FORKED. Since: 0.1.0.
 */
raftify_status raftify_leave(struct raftify_node *node,
                             uint64_t token,
                             int64_t timeout_ms,
                             struct raftify_error **error);

/**
 * Transfers leadership to another member. COMPLETION: `data` is JSON such as {"leader_id":2}.
 *
 * to: the id of the next leader, or 0 for the up-to-date voter with the highest priority.
 * token, timeout_ms, error: as for raftify_propose.
 * Threads: any, also inside a callback. Blocks: no. Immediate errors (no COMPLETION):
 *   INVALID_ARGUMENT, OVERLOADED, CLOSED, FORKED. Since: 0.1.0.
 */
raftify_status raftify_transfer_leader(struct raftify_node *node,
                                       uint64_t token,
                                       uint64_t to,
                                       int64_t timeout_ms,
                                       struct raftify_error **error);

/**
 * Gives up leadership without choosing a successor. COMPLETION: this node is no longer the leader. If
 * it was not the leader, the status is RAFTIFY_ERR_NOT_LEADER.
 *
 * token, timeout_ms, error: as for raftify_propose.
 * Threads: any, also inside a callback. Blocks: no. Immediate errors (no COMPLETION):
 *   INVALID_ARGUMENT, OVERLOADED, CLOSED, FORKED. Since: 0.1.0.
 */
raftify_status raftify_step_down(struct raftify_node *node,
                                 uint64_t token,
                                 int64_t timeout_ms,
                                 struct raftify_error **error);

/**
 * Takes a snapshot on this node, unless nothing has changed since the last one. COMPLETION: `data` is
 * {"index","term","size","path"} for the new snapshot, or for the last one if none was taken.
 *
 * token, timeout_ms, error: as for raftify_propose.
 * Threads: any, also inside a callback. Blocks: no. Immediate errors (no COMPLETION):
 *   INVALID_ARGUMENT, OVERLOADED, CLOSED, FORKED. Since: 0.1.0.
 */
raftify_status raftify_snapshot(struct raftify_node *node,
                                uint64_t token,
                                int64_t timeout_ms,
                                struct raftify_error **error);

/**
 * Begins a graceful stop, after which the next start replays no command. The node rejects new calls, transfers
 * leadership, and stops storing commands once the cluster can do without it. This cannot be undone. Keep
 * applying until the COMPLETION, then call raftify_snapshot, and close the node when that has completed.
 *
 * COMPLETION: every command in the node's log is committed and applied. Otherwise the status is
 * RAFTIFY_ERR_NO_LEADER or RAFTIFY_ERR_TIMEOUT, and the next start replays the rest. It is
 * RAFTIFY_ERR_FORMAT_TOO_NEW if the application lacks a version that the log needs.
 *
 * token, error: as for raftify_propose.
 * timeout_ms: the node waits for other members for at most half of it. The default is "conf_change_request_timeout".
 * Threads: any, also inside a callback. Blocks: no. Immediate errors (no COMPLETION):
 *   INVALID_ARGUMENT, OVERLOADED, CLOSED, FORKED. Since: 0.6.0.
 */
raftify_status raftify_prepare_stop(struct raftify_node *node,
                                    uint64_t token,
                                    int64_t timeout_ms,
                                    struct raftify_error **error);

/**
 * Delivers a Raft message to the node as if it had arrived over the network. This function exists for
 * applications written for raftify-py. The node validates the message like any other, and drops
 * it if it is invalid. COMPLETION means only that the node has examined the message.
 *
 * message: an encoded eraftpb.Message of len bytes.
 * token, timeout_ms, error: as for raftify_propose.
 * Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, OVERLOADED,
 *   CLOSED, FORKED; in the COMPLETION: INVALID_ARGUMENT if it cannot be decoded. Since: 0.1.0.
 */
raftify_status raftify_send_message(struct raftify_node *node,
                                    uint64_t token,
                                    const uint8_t *message,
                                    size_t len,
                                    int64_t timeout_ms,
                                    struct raftify_error **error);

/**
 * Answers APPLY: the state machine has applied the whole batch, in order.
 *
 * request: the record's token.
 * outcomes, count: the outcome of every command that failed or was `wanted`, in ascending index order;
 *   copied, including the data that they point to.
 * error: optional; receives an error object on failure.
 * Threads: any. Blocks: no. Errors: INVALID_ARGUMENT (also if no such request is open), CLOSED,
 *   FORKED. Since: 0.1.0.
 */
raftify_status raftify_apply_done(struct raftify_node *node,
                                  uint64_t request,
                                  const struct raftify_outcome *outcomes,
                                  size_t count,
                                  struct raftify_error **error);

/**
 * Like raftify_apply_done, but takes the outcomes packed into one buffer. The buffer is a sequence of
 * { uint64 index; uint32 failed; uint32 len; uint8 data[len] }, little-endian, without padding.
 *
 * outcomes, len: copied.
 * request, error: as for raftify_apply_done.
 * Threads: any. Blocks: no. Errors: INVALID_ARGUMENT (also if no such request is open), CLOSED,
 *   FORKED. Since: 0.1.0.
 */
raftify_status raftify_apply_done_packed(struct raftify_node *node,
                                         uint64_t request,
                                         const uint8_t *outcomes,
                                         size_t len,
                                         struct raftify_error **error);

/**
 * Like raftify_apply_done_packed, for an application that delivers results to its proposers itself.
 * Every command in the batch that has a `token` and is missing from `outcomes` counts as answered by
 * the application: its proposal is finished, and its token gets no COMPLETION. (A proposal that failed
 * earlier, for example by timing out, has already had its COMPLETION.) This saves each result a round
 * trip through the library.
 *
 * outcomes, len: copied.
 * request, error: as for raftify_apply_done.
 * Threads: any. Blocks: no. Errors: INVALID_ARGUMENT (also if no such request is open), CLOSED,
 *   FORKED. Since: 0.1.0.
 */
raftify_status raftify_apply_told_packed(struct raftify_node *node,
                                         uint64_t request,
                                         const uint8_t *outcomes,
                                         size_t len,
                                         struct raftify_error **error);

/**
 * Like raftify_apply_told_packed, and reports how long the batch took. Use it if the state machine shares an
 * event loop with other work, so that the leader does not take the wait for that work as the cost of the commands.
 * With the other functions, a batch counts as running from when it was drained.
 *
 * duration_us: the microseconds from when the state machine began the batch until it finished.
 * run_us: the part of that in which it ran the commands.
 * request, outcomes, len, error: as for raftify_apply_told_packed.
 * Threads: any. Blocks: no. Errors: INVALID_ARGUMENT (also if no such request is open), CLOSED,
 *   FORKED. Since: 0.8.0.
 */
raftify_status raftify_apply_told_timed(struct raftify_node *node,
                                        uint64_t request,
                                        const uint8_t *outcomes,
                                        size_t len,
                                        uint64_t duration_us,
                                        uint64_t run_us,
                                        struct raftify_error **error);

/**
 * Answers QUERY.
 *
 * token: the record's token. The answer is ignored if the query was already answered, or if no caller
 *   is waiting for it any more.
 * failed: 0 if `data` is the answer. Otherwise `data` is a UTF-8 error message for the query's sender.
 * data, len: copied; may be NULL if len is 0. An answer is limited to 64 MiB minus 64 bytes. If it is
 *   larger, the query fails with RAFTIFY_ERR_RESULT_LOST. If max_reply_bytes has no room for it now, the
 *   query is repeated later with a new token.
 * error: optional; receives an error object on failure.
 * Threads: any, also inside a callback. Blocks: no. Errors: INVALID_ARGUMENT, CLOSED, FORKED.
 *   Since: 0.1.0.
 */
raftify_status raftify_answer(struct raftify_node *node,
                              uint64_t token,
                              int32_t failed,
                              const uint8_t *data,
                              size_t len,
                              struct raftify_error **error);

/**
 * Answers several QUERY records, each as with raftify_answer. The node's thread is woken once, and the answers for
 * one client can share a message.
 *
 * answers, len: packed as for raftify_apply_done_packed, with each record's token in place of the index; copied.
 *   If the buffer is malformed, no query is answered.
 * error: optional; receives an error object on failure.
 * Threads: any, also inside a callback. Blocks: no. Errors: INVALID_ARGUMENT, CLOSED, FORKED.
 *   Since: 0.10.0.
 */
raftify_status raftify_answer_packed(struct raftify_node *node,
                                     const uint8_t *answers,
                                     size_t len,
                                     struct raftify_error **error);

/**
 * Answers a QUERY without running it, because other queries have delayed it for longer than its record allows. Its
 * caller is told that the node is overloaded. A watched query is repeated later.
 *
 * token: the record's token. With 0, the node only notes in its status that it is overloaded; use that for a query
 *   that did not go through the library.
 * error: optional; receives an error object on failure.
 * Threads: any, also inside a callback. Blocks: no. Errors: INVALID_ARGUMENT, CLOSED, FORKED.
 *   Since: 0.7.0.
 */
raftify_status raftify_skip_query(struct raftify_node *node, uint64_t token, struct raftify_error **error);

/**
 * Delivers the result of one `wanted` command before its APPLY is answered. Use it for large results, which would
 * otherwise all be in memory until the batch ends. The answer to the APPLY must have no outcome for this command.
 *
 * request: the record's token.
 * index: the index of the command's entry.
 * data, len: copied; may be NULL if len is 0. If unread replies leave no room for it in max_reply_bytes, the
 *   command's caller gets RAFTIFY_ERR_RESULT_LOST.
 * error: optional; receives an error object on failure.
 * Threads: any, also inside a callback. Blocks: no. Errors: INVALID_ARGUMENT, CLOSED, FORKED.
 *   Since: 0.3.0.
 */
raftify_status raftify_apply_result(struct raftify_node *node,
                                    uint64_t request,
                                    uint64_t index,
                                    const uint8_t *data,
                                    size_t len,
                                    struct raftify_error **error);

/**
 * Marks the failure of one command as doubtful, before its APPLY is answered. Use it if the process may have caused
 * the failure instead of the command, as with a closed connection. Report the failure in the answer as usual, and do not
 * deliver it to the proposer yourself.
 *
 * The proposer gets the failure once the other voters have failed too, and otherwise an unknown outcome. If the command
 * succeeds on a voter with the same "code_id" and "store_code_id", this node stops with RAFTIFY_ERR_STATE_DIVERGED, and
 * applies the command again at its next start.
 *
 * request: the record's token.
 * index: the index of the command's entry.
 * error: optional; receives an error object on failure.
 * Threads: any, also inside a callback. Blocks: no. Errors: INVALID_ARGUMENT, CLOSED, FORKED.
 *   Since: 0.8.0.
 */
raftify_status raftify_apply_doubtful(struct raftify_node *node,
                                      uint64_t request,
                                      uint64_t index,
                                      struct raftify_error **error);

/**
 * Writes the next chunk of the state in response to SNAPSHOT. Chunks can have any size, but 64 KiB or
 * more works best.
 *
 * request: the record's token.
 * data: copied or written before the call returns; may be NULL if len is 0.
 * error: optional; receives an error object on failure.
 * Threads: any, one at a time per request. Blocks: may wait for the disk.
 * Errors: STORAGE, DISK_FULL, INVALID_ARGUMENT (also if no such request is open), CLOSED, FORKED.
 *   After an error, call raftify_snapshot_done with `failed` set. Since: 0.1.0.
 */
raftify_status raftify_snapshot_chunk(struct raftify_node *node,
                                      uint64_t request,
                                      const uint8_t *data,
                                      size_t len,
                                      struct raftify_error **error);

/**
 * Finishes the response to SNAPSHOT: either the state is complete, or the state machine could not
 * produce it. After a failure, the node keeps running and requests another snapshot later.
 *
 * request: the record's token.
 * failed: 0 if the state is complete. Otherwise `reason` explains the failure.
 * reason: UTF-8, copied; invalid bytes are replaced.
 * error: optional; receives an error object on failure.
 * Threads: any. Blocks: may wait for the disk. Errors: STORAGE, DISK_FULL, INVALID_ARGUMENT (also
 *   if no such request is open), CLOSED, FORKED. Since: 0.1.0.
 */
raftify_status raftify_snapshot_done(struct raftify_node *node,
                                     uint64_t request,
                                     int32_t failed,
                                     const char *reason,
                                     size_t len,
                                     struct raftify_error **error);

/**
 * Reads part of the state while a RESTORE request is open. The bytes are verified as they are read.
 *
 * request: the record's token.
 * offset: the position to read from.
 * out: borrowed for the call; receives up to `capacity` bytes. `capacity` must be greater than 0.
 * n: receives the number of bytes read, or 0 at the end. Short reads can occur before the end.
 * error: optional; receives an error object on failure.
 * Threads: any. Blocks: on disk I/O. Errors: CORRUPT_DATA, STORAGE, INVALID_ARGUMENT (also if no
 *   such request is open), CLOSED, FORKED. Since: 0.1.0.
 */
raftify_status raftify_restore_read(struct raftify_node *node,
                                    uint64_t request,
                                    uint64_t offset,
                                    uint8_t *out,
                                    size_t capacity,
                                    size_t *n,
                                    struct raftify_error **error);

/**
 * Answers RESTORE: the state machine now holds the state of that snapshot.
 *
 * request: the record's token.
 * error: optional; receives an error object on failure.
 * Threads: any. Blocks: no. Errors: INVALID_ARGUMENT (also if no such request is open), CLOSED,
 *   FORKED. Since: 0.1.0.
 */
raftify_status raftify_restore_done(struct raftify_node *node, uint64_t request, struct raftify_error **error);

/**
 * Answers APPLY, PREPARE, RESTORE or DIGEST when the state machine itself has failed, rather than a command: for example,
 * on a disk or memory error. The node stops, and its CLOSED record carries RAFTIFY_ERR_MACHINE_FAILED
 * with this reason.
 *
 * Skip any requests that are already in the queue; they need no answer. They depend on commands that
 * were not applied, so running them would leave a gap in a durable state machine.
 *
 * request: the record's token.
 * index: the entry at which the state machine stopped. It counts as not applied.
 * reason: UTF-8, copied; invalid bytes are replaced.
 * error: optional; receives an error object on failure.
 * Threads: any. Blocks: no. Errors: INVALID_ARGUMENT (also if no such request is open), CLOSED,
 *   FORKED. Since: 0.1.0.
 */
raftify_status raftify_machine_failed(struct raftify_node *node,
                                      uint64_t request,
                                      uint64_t index,
                                      const char *reason,
                                      size_t len,
                                      struct raftify_error **error);

/**
 * Answers PREPARE with one verdict for each command, in order. Any other number of verdicts stops the node.
 *
 * request: the record's token.
 * verdicts, len: a sequence of { uint32 verdict; uint32 len; uint8 data[len] }, little-endian, without
 *   padding; copied. `verdict` is one of RAFTIFY_VERDICT_*.
 * error: optional; receives an error object on failure.
 * Threads: any. Blocks: no. Errors: INVALID_ARGUMENT (also if no such request is open), CLOSED,
 *   FORKED. Since: 0.2.0.
 */
raftify_status raftify_prepare_done(struct raftify_node *node,
                                    uint64_t request,
                                    const uint8_t *verdicts,
                                    size_t len,
                                    struct raftify_error **error);

/**
 * Like raftify_prepare_done, for a state machine that keeps a transaction open for later commands. Before
 * a planned leadership transfer or a stop, the leader waits up to "drain_timeout" for it to end. Meanwhile
 * each PREPARE has RAFTIFY_PREPARE_DRAINING, and commands of other transactions must get
 * RAFTIFY_VERDICT_WAIT. It needs prepare = always.
 *
 * Threads: any. Blocks: no. Errors: INVALID_ARGUMENT (also if no such request is open), CLOSED,
 *   FORKED. Since: 0.3.0.
 */
raftify_status raftify_prepare_done_in_transaction(struct raftify_node *node,
                                                   uint64_t request,
                                                   const uint8_t *verdicts,
                                                   size_t len,
                                                   struct raftify_error **error);

/**
 * Has the commands that got RAFTIFY_VERDICT_WAIT offered again, ahead of newer ones. This includes those
 * of a PREPARE that is still open.
 *
 * error: optional; receives an error object on failure.
 * Threads: any. Blocks: no. Errors: INVALID_ARGUMENT, CLOSED, FORKED. Since: 0.2.0.
 */
raftify_status raftify_prepare_wake(struct raftify_node *node, struct raftify_error **error);

/**
 * Returns the node's call marker, for a state machine that runs the application's code in a PREPARE. Before each
 * command, write { uint64 request; uint32 position; uint8 name[116] } to it, little-endian, without padding.
 * `request` is the record's token, `position` counts its commands from 0, and `name` is UTF-8, not empty, and padded
 * with zeros. The writes need no lock, and the call ends with the next one or with the answer to the PREPARE.
 *
 * The leader then does not count as hung until shortly before that command's deadline, for at most 30 s more than
 * hung_program. A call that lasts a third of hung_program is named in the log and in the status. If the leader
 * gives up leadership during such a call, that command and its retries fail with RAFTIFY_ERR_TIMEOUT, as not
 * committed, and the rest of the batch goes to the next leader.
 *
 * out: receives RAFTIFY_CALL_MARKER_SIZE writable bytes; owned, free with raftify_call_marker_free. They stay valid
 *   after the node is freed.
 * error: optional; receives an error object on failure.
 * Threads: any. Blocks: no. Errors: INVALID_ARGUMENT, CLOSED, FORKED. Since: 0.10.0.
 */
raftify_status raftify_call_marker_get(struct raftify_node *node, uint8_t **out, struct raftify_error **error);

/**
 * Frees a result of raftify_call_marker_get, once; NULL is ignored.
 *
 * Threads: any. Blocks: no. Errors: none. Since: 0.10.0.
 */
void raftify_call_marker_free(uint8_t *marker);

/**
 * Reports the size of the state, for the state quota and the status. Call it once after the start, and
 * before you answer each APPLY or RESTORE that has changed the size. In the push form, set the `state_size`
 * callback of raftify_machine instead.
 *
 * error: optional; receives an error object on failure.
 * Threads: any. Blocks: no. Errors: INVALID_ARGUMENT, CLOSED, FORKED. Since: 0.2.0.
 */
raftify_status raftify_report_state_size(struct raftify_node *node, uint64_t bytes, struct raftify_error **error);

/**
 * Sets the outcome of command `i` of the batch. Call it inside `apply`, or inside `query` with `i` 0 to set the
 * answer. If it is called again for the same `i`, the later outcome wins.
 *
 * failed: if 0, `data` is the result for the proposer; otherwise it is the command's error message, in UTF-8.
 * data: copied; may be NULL if len is 0.
 * Threads: the one that runs the function, until it returns. Blocks: no. Errors: INVALID_ARGUMENT (also
 *   for an `i` beyond the batch). Since: 0.1.0.
 */
raftify_status raftify_results_set(struct raftify_results *results,
                                   size_t i,
                                   int32_t failed,
                                   const uint8_t *data,
                                   size_t len);

/**
 * Returns the state machine version that applies all commands of this batch. Call it inside `apply`. A log entry
 * sets the version for all commands after it, so every node applies a command with the same version. `apply` is
 * not called for that entry itself.
 *
 * Returns: 1 or higher; 0 if the application declares no versions ("versions" of raftify_config_set), and for
 *   NULL.
 * Threads: the one that runs `apply`, until it returns. Blocks: no. Errors: none. Since: 0.1.0.
 */
uint32_t raftify_results_version(const struct raftify_results *results);

/**
 * Appends bytes to the snapshot, in chunks of any size. Call it inside `snapshot`.
 *
 * data: copied; may be NULL if len is 0.
 * Threads: the one that runs `snapshot`, until it returns. Blocks: on the disk.
 * Errors: disk errors (STORAGE, DISK_FULL), CLOSED; after an error the snapshot is discarded, whatever `snapshot`
 *   returns. Since: 0.1.0.
 */
raftify_status raftify_snapshot_write(struct raftify_snapshot_writer *writer, const uint8_t *data, size_t len);

/**
 * Reads the next bytes of the state, which have been verified. Call it inside `restore`.
 *
 * out: borrowed for the call; receives up to `capacity` bytes. `capacity` must be above 0.
 * n: receives the number of bytes read, or 0 at the end. It may be less than `capacity` before the end.
 * Threads: the one that runs `restore`, until it returns. Blocks: on the disk.
 * Errors: CORRUPT_DATA, STORAGE, CLOSED; after an error the node stops, whatever `restore`
 *   returns. Since: 0.1.0.
 */
raftify_status raftify_snapshot_read(struct raftify_snapshot_reader *reader, uint8_t *out, size_t capacity, size_t *n);

/**
 * Creates a client. It connects on its first request.
 *
 * runtime, queue: borrowed for the call. The client keeps the queue alive. Free the client before the
 *   runtime.
 * addrs: the host:port of one or more members, comma-separated; UTF-8, copied.
 * out: receives the client on success; owned, free with raftify_client_free.
 * error: optional; receives an error object on failure.
 * Threads: any. Blocks: no. Errors: INVALID_ARGUMENT, INVALID_CONFIG, CLOSED (the runtime has
 *   shut down), FORKED, INTERNAL. Since: 0.1.0.
 */
raftify_status raftify_client_new(struct raftify_runtime *runtime,
                                  struct raftify_queue *queue,
                                  const char *addrs,
                                  size_t len,
                                  struct raftify_client **out,
                                  struct raftify_error **error);

/**
 * Like raftify_client_new, but takes settings. "token", "secret", their files and "insecure" override the
 * environment variables (see raftify_config_set). "tls_cert", "tls_key", "tls_ca" and "tls_server_name" are
 * needed if the cluster uses certificates. "request_timeout" sets the timeout for RAFTIFY_TIMEOUT_DEFAULT.
 * Once no member has reported a leader for "leader_timeout" seconds, commands and reads fail within about
 * two seconds, whatever their own timeouts are.
 * "connect_to" is a host:port that is dialled in place of the first of `addrs`, whose name the certificate must
 * still have. With it, a node behind NAT can call itself at its "listen_addr".
 * "session" is described below. All other settings are ignored.
 *
 * With "session" set to "true", each command from raftify_client_propose is applied at most once,
 * however often it is retried. The client retries until the deadline, even if the command may already
 * have been applied, and gets the original result. The first command opens the session, and
 * raftify_client_free closes it. The cluster keeps the 4096 most recently used sessions. Each session
 * has up to 1024 commands in flight, counted from the oldest unanswered one; the rest wait. The cluster
 * keeps a command's outcome for as long as the client waits for it. Every node must run a library
 * version that supports sessions.
 *
 * config: borrowed for the call; the client keeps a copy. Other arguments: as for raftify_client_new.
 * Threads: any. Blocks: while it reads the certificate files. Errors: those of raftify_client_new,
 *   plus INVALID_CONFIG (a timeout of 0, or an unusable token or secret) and TLS (an unusable file), which both name the field.
 *   Since: 0.1.0.
 */
raftify_status raftify_client_new_with(struct raftify_runtime *runtime,
                                       struct raftify_queue *queue,
                                       const struct raftify_config *config,
                                       const char *addrs,
                                       size_t len,
                                       struct raftify_client **out,
                                       struct raftify_error **error);

/**
 * Returns the number that identifies this client in the `source` field of its records. It is unique
 * among all nodes and clients in this process.
 *
 * Returns: a number greater than 0, or 0 for NULL.
 * Threads: any. Blocks: no. Errors: none. Since: 0.1.0.
 */
uint64_t raftify_client_number(const struct raftify_client *client);

/**
 * Like raftify_propose, but sends the command to the cluster's leader. COMPLETION: `data` is the result
 * that the leader's state machine returned.
 *
 * Without a session (see raftify_client_new_with), the client retries only if the command is known not
 * to have been applied. With a session, it can always retry. If the cluster evicts the session while
 * the outcome of an attempt is unknown, there is no way to tell whether the command was applied, and it
 * fails with RAFTIFY_ERR_SESSION_EXPIRED. A command that is known not to have been applied is retried
 * in a new session instead.
 *
 * token: 1 to 2^63 - 1.
 * data: copied; may be NULL if len is 0.
 * timeout_ms: milliseconds, RAFTIFY_TIMEOUT_NONE or RAFTIFY_TIMEOUT_DEFAULT (5 s).
 * error: optional; receives an error object on failure.
 * Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, OVERLOADED,
 *   CLOSED, FORKED. Since: 0.1.0.
 */
raftify_status raftify_client_propose(struct raftify_client *client,
                                      uint64_t token,
                                      const uint8_t *data,
                                      size_t len,
                                      int64_t timeout_ms,
                                      struct raftify_error **error);

/**
 * Proposes several commands, each as with raftify_client_propose. Either all are accepted or none is.
 * They are sent in order, but a command that is retried may end up after later ones.
 *
 * first_token, data, len, lens, count: as for raftify_propose_row.
 * timeout_ms, error: as for raftify_client_propose; they apply to the whole batch.
 * Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, OVERLOADED,
 *   CLOSED, FORKED. Since: 0.1.0.
 */
raftify_status raftify_client_propose_row(struct raftify_client *client,
                                          uint64_t first_token,
                                          const uint8_t *data,
                                          size_t len,
                                          const uint64_t *lens,
                                          size_t count,
                                          int64_t timeout_ms,
                                          struct raftify_error **error);

/**
 * Like raftify_client_propose_row, for the commands of separate calls. An overloaded leader admits them
 * one by one, whereas it admits all commands of raftify_client_propose_row together.
 *
 * first_token, data, len, lens, count, timeout_ms, error: as for raftify_client_propose_row.
 * Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, OVERLOADED,
 *   CLOSED, FORKED. Since: 0.7.0.
 */
raftify_status raftify_client_propose_each_row(struct raftify_client *client,
                                               uint64_t first_token,
                                               const uint8_t *data,
                                               size_t len,
                                               const uint64_t *lens,
                                               size_t count,
                                               int64_t timeout_ms,
                                               struct raftify_error **error);

/**
 * Like raftify_client_propose, but always uses a session, regardless of the "session" setting. The
 * command is applied at most once, however often it is retried. This lets one client send commands both
 * with and without a session.
 *
 * token, data, len, timeout_ms, error: as for raftify_client_propose.
 * Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, OVERLOADED,
 *   CLOSED, FORKED. Since: 0.1.0.
 */
raftify_status raftify_client_propose_in_session(struct raftify_client *client,
                                                 uint64_t token,
                                                 const uint8_t *data,
                                                 size_t len,
                                                 int64_t timeout_ms,
                                                 struct raftify_error **error);

/**
 * Proposes several commands, each as with raftify_client_propose_in_session. Pass them as for
 * raftify_client_propose_row. They are sent in order.
 *
 * first_token, data, len, lens, count, timeout_ms, error: as for raftify_client_propose_row.
 * Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, OVERLOADED,
 *   CLOSED, FORKED. Since: 0.1.0.
 */
raftify_status raftify_client_propose_in_session_row(struct raftify_client *client,
                                                     uint64_t first_token,
                                                     const uint8_t *data,
                                                     size_t len,
                                                     const uint64_t *lens,
                                                     size_t count,
                                                     int64_t timeout_ms,
                                                     struct raftify_error **error);

/**
 * Like raftify_query, but runs the query on any node. The client may switch nodes during a watch.
 * RAFTIFY_TIMEOUT_DEFAULT is 5 s even for a watch, for which 30 s is a better timeout.
 *
 * data, len, not_before, seen: as for raftify_query.
 * token, timeout_ms, error: as for raftify_client_propose.
 * Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, OVERLOADED,
 *   CLOSED, FORKED; in the COMPLETION those of raftify_query. Since: 0.1.0.
 */
raftify_status raftify_client_query(struct raftify_client *client,
                                    uint64_t token,
                                    const uint8_t *data,
                                    size_t len,
                                    uint64_t not_before,
                                    const uint64_t *seen,
                                    int64_t timeout_ms,
                                    struct raftify_error **error);

/**
 * Runs a query on the current state of one member, which does not contact the others. It works without a
 * majority, but the result may be out of date, even compared with an earlier result or with this client's
 * own writes.
 *
 * data, len: as for raftify_query.
 * token, timeout_ms, error: as for raftify_client_propose.
 * Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, OVERLOADED,
 *   CLOSED, FORKED; in the COMPLETION those of raftify_query. Since: 0.4.0.
 */
raftify_status raftify_client_query_stale(struct raftify_client *client,
                                          uint64_t token,
                                          const uint8_t *data,
                                          size_t len,
                                          int64_t timeout_ms,
                                          struct raftify_error **error);

/**
 * Runs several queries, each as with raftify_client_query without `seen`. Either all are accepted or none is. They
 * share a message to the node, but each has its own COMPLETION, in any order, and can be withdrawn separately.
 *
 * first_token, data, len, lens, count: as for raftify_propose_row.
 * stale: nonzero to run them as with raftify_client_query_stale.
 * timeout_ms, error: as for raftify_client_propose.
 * Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, OVERLOADED,
 *   CLOSED, FORKED; in the COMPLETION those of raftify_query. Since: 0.10.0.
 */
raftify_status raftify_client_query_row(struct raftify_client *client,
                                        uint64_t first_token,
                                        const uint8_t *data,
                                        size_t len,
                                        const uint64_t *lens,
                                        size_t count,
                                        int32_t stale,
                                        int64_t timeout_ms,
                                        struct raftify_error **error);

/**
 * Like raftify_reserve_id, but sends the request to the cluster's leader. COMPLETION: `data` is a ticket
 * as JSON.
 *
 * addr: UTF-8, copied; empty if it is not known yet.
 * token, timeout_ms, error: as for raftify_client_propose.
 * Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, OVERLOADED,
 *   CLOSED, FORKED. Since: 0.1.0.
 */
raftify_status raftify_client_reserve_id(struct raftify_client *client,
                                         uint64_t token,
                                         const char *addr,
                                         size_t addr_len,
                                         int64_t timeout_ms,
                                         struct raftify_error **error);

/**
 * Like raftify_change_members, but sends the request to the cluster's leader.
 *
 * changes, count: at least one change; copied, including the addresses.
 * token, timeout_ms, error: as for raftify_client_propose, but RAFTIFY_TIMEOUT_DEFAULT is at least
 *   30 s.
 * Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, OVERLOADED,
 *   CLOSED, FORKED. Since: 0.1.0.
 */
raftify_status raftify_client_change_members(struct raftify_client *client,
                                             uint64_t token,
                                             const struct raftify_member_change *changes,
                                             size_t count,
                                             int64_t timeout_ms,
                                             struct raftify_error **error);

/**
 * Like raftify_transfer_leader, but sends the request to the cluster's leader.
 *
 * to: the id of the next leader, or 0 for the up-to-date voter with the highest priority.
 * token, timeout_ms, error: as for raftify_client_propose, but RAFTIFY_TIMEOUT_DEFAULT is at least
 *   30 s.
 * Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, OVERLOADED,
 *   CLOSED, FORKED. Since: 0.1.0.
 */
raftify_status raftify_client_transfer_leader(struct raftify_client *client,
                                              uint64_t token,
                                              uint64_t to,
                                              int64_t timeout_ms,
                                              struct raftify_error **error);

/**
 * Like raftify_snapshot, but takes the snapshot on the node that the client contacts. That is usually
 * the leader, once the client has found it.
 *
 * token, timeout_ms, error: as for raftify_client_propose, but RAFTIFY_TIMEOUT_DEFAULT is at least
 *   600 s.
 * Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, OVERLOADED,
 *   CLOSED, FORKED. Since: 0.1.0.
 */
raftify_status raftify_client_snapshot(struct raftify_client *client,
                                       uint64_t token,
                                       int64_t timeout_ms,
                                       struct raftify_error **error);

/**
 * Writes a backup of the cluster to a new file. The backup is a snapshot from the first member that
 * provides one, and includes everything that was acknowledged before this call. The file name ends in
 * ".part" until the file is complete, verified and synced. COMPLETION: `data` is JSON
 * {"index", "term", "size", "path"}.
 *
 * path: must not exist yet; UTF-8, copied.
 * timeout_ms: as for raftify_client_propose, but RAFTIFY_TIMEOUT_DEFAULT sets no deadline. Instead, the
 *   request fails after 30 s without progress.
 * token, error: as for raftify_client_propose.
 * Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, CLOSED, FORKED.
 *   Since: 0.1.0.
 */
raftify_status raftify_client_backup(struct raftify_client *client,
                                     uint64_t token,
                                     const char *path,
                                     size_t len,
                                     int64_t timeout_ms,
                                     struct raftify_error **error);

/**
 * Reads committed log entries for continuous backup. It needs the same role as a backup. The client keeps
 * a stream open to one member, and tries the others if that fails. Make one call at a time.
 *
 * COMPLETION: `data` is one chunk (see raftify_inspect_chunk) with about 4 MiB of commands at most. The call
 * does not wait for new entries. If there are none, the chunk is empty and comes after a linearizable read.
 * HISTORY_LOST means that no reachable member still has the first entry, and INVALID_ARGUMENT that it is
 * beyond the end of the log. `index` is 1 if the chunk came over a new stream. The
 * nodes may then have returned from older copies of their disks, so read your last entry again and compare it.
 *
 * first_index: the index of the first entry, or 0 to begin after all entries that are committed now.
 * token, timeout_ms, error: as for raftify_client_backup.
 * Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, CLOSED, FORKED.
 *   Since: 0.4.0.
 */
raftify_status raftify_client_read_log(struct raftify_client *client,
                                       uint64_t token,
                                       uint64_t first_index,
                                       int64_t timeout_ms,
                                       struct raftify_error **error);

/**
 * Requests the status of the first member that responds. COMPLETION: `data` is the same JSON as from
 * raftify_node_status, without "held_index" and "durations". A node that has not joined a cluster is chosen
 * only if no member responds. Its role is "waiting", and its status does not describe the cluster.
 *
 * token, timeout_ms, error: as for raftify_client_propose.
 * Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, OVERLOADED,
 *   CLOSED, FORKED. Since: 0.1.0.
 */
raftify_status raftify_client_status(struct raftify_client *client,
                                     uint64_t token,
                                     int64_t timeout_ms,
                                     struct raftify_error **error);

/**
 * Like raftify_client_status, but also asks the members that the client has discovered. Use it for questions
 * about the cluster, because it keeps working after the nodes in `addrs` have been replaced.
 *
 * token, timeout_ms, error: as for raftify_client_propose.
 * Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, OVERLOADED,
 *   CLOSED, FORKED. Since: 0.8.0.
 */
raftify_status raftify_client_member_status(struct raftify_client *client,
                                            uint64_t token,
                                            int64_t timeout_ms,
                                            struct raftify_error **error);

/**
 * Returns every address that the client may use, as a JSON array: those that it was created with, and then
 * those of the members that it has discovered. It contacts no node.
 *
 * out: receives UTF-8 text, NUL-terminated; owned, free with raftify_string_free.
 * len: optional; receives its length without the NUL.
 * error: optional; receives an error object on failure.
 * Threads: any. Blocks: no. Errors: INVALID_ARGUMENT, FORKED. Since: 0.8.0.
 */
raftify_status raftify_client_known_addrs(struct raftify_client *client,
                                          char **out,
                                          size_t *len,
                                          struct raftify_error **error);

/**
 * Like raftify_send_message, but delivers the Raft message to the first node that responds.
 *
 * message: an encoded eraftpb.Message of len bytes.
 * token, timeout_ms, error: as for raftify_client_propose.
 * Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, OVERLOADED,
 *   CLOSED, FORKED. Since: 0.1.0.
 */
raftify_status raftify_client_send_message(struct raftify_client *client,
                                           uint64_t token,
                                           const uint8_t *message,
                                           size_t len,
                                           int64_t timeout_ms,
                                           struct raftify_error **error);

/**
 * Withdraws a request whose result you no longer need. The client stops retrying it. It still gets its
 * COMPLETION, with RAFTIFY_ERR_CLOSED unless it has already been answered. A request that was already
 * sent may still take effect. In a session, it can no longer be applied once a later command has been.
 *
 * token: the request's token; ignored if it is not pending.
 * error: optional; receives an error object on failure.
 * Threads: any. Blocks: no. Errors: INVALID_ARGUMENT, FORKED. Since: 0.1.0.
 */
raftify_status raftify_client_withdraw(struct raftify_client *client, uint64_t token, struct raftify_error **error);

/**
 * Frees the client; NULL is ignored. Pending requests complete with RAFTIFY_ERR_CLOSED, and the CLOSED
 * record follows.
 *
 * Threads: any; not inside a callback. Blocks: until CLOSED is in the queue, for at most 2 s.
 * Returns: 0 on success. CLOSED if the client was already freed. TIMEOUT if the CLOSED record did not
 *   arrive in time; the handle is invalid. REENTRANT inside a callback; the call has no effect. FORKED
 *   in a forked child; the handle is invalid. Since: 0.1.0.
 */
raftify_status raftify_client_free(struct raftify_client *client);

/**
 * Starts to propose a command at intervals, until the handle or the client is freed, or the duration
 * is over. There is no COMPLETION. A repetition that fails is not reported, and the next one follows.
 *
 * The command must be idempotent. It uses no session, so each repetition may be applied more than
 * once, and after commands that you submit later.
 *
 * data: copied; may be NULL if len is 0.
 * delay_ms: the time until the first repetition.
 * interval_ms: the minimum time between the starts of two repetitions; at least 1.
 * duration_ms: the time from now after which nothing more is sent.
 * out: receives the handle on success; owned, free with raftify_repeat_free.
 * error: optional; receives an error object on failure.
 * Threads: any. Blocks: no. Errors: INVALID_ARGUMENT, CLOSED, FORKED. Since: 0.3.0.
 */
raftify_status raftify_repeat_new(struct raftify_client *client,
                                  const uint8_t *data,
                                  size_t len,
                                  uint64_t delay_ms,
                                  uint64_t interval_ms,
                                  uint64_t duration_ms,
                                  struct raftify_repeat **out,
                                  struct raftify_error **error);

/**
 * Reads the last repetition that is known to have been applied.
 *
 * sent_after_ms: receives the time from raftify_repeat_new until that repetition was first sent,
 *   rounded down, or -1 if there is none yet.
 * buffer, capacity: receives the start of the state machine's result; may be NULL if capacity is 0.
 * len: receives the length of the whole result, which may exceed capacity.
 * error: optional; receives an error object on failure.
 * Threads: any. Blocks: no. Errors: INVALID_ARGUMENT, CLOSED, FORKED. Since: 0.3.0.
 */
raftify_status raftify_repeat_latest(const struct raftify_repeat *repeat,
                                     int64_t *sent_after_ms,
                                     uint8_t *buffer,
                                     size_t capacity,
                                     size_t *len,
                                     struct raftify_error **error);

/**
 * Stops the command and frees the handle; NULL is ignored. A repetition that was already sent may
 * still be applied. You can call this before or after you free the client.
 *
 * Threads: any; not inside a callback. Blocks: no.
 * Returns: 0 on success. CLOSED if the handle was already freed. REENTRANT inside a callback; the call
 *   has no effect. FORKED in a forked child; the handle is invalid. Since: 0.3.0.
 */
raftify_status raftify_repeat_free(struct raftify_repeat *repeat);

/**
 * Sets the result of the `digest` callback; to be called inside it.
 *
 * digest: copied, including the data that it points to.
 * Threads: the one that runs `digest`, until it returns. Blocks: no. Errors: INVALID_ARGUMENT. Since: 0.2.0.
 */
raftify_status raftify_digest_write(struct raftify_digest_writer *writer, const struct raftify_digest *digest);

/**
 * Answers DIGEST.
 *
 * request: the record's token.
 * digest: copied, including the data that it points to.
 * error: optional; receives an error object on failure.
 * Threads: any. Blocks: no. Errors: INVALID_ARGUMENT (also if no such request is open), CLOSED,
 *   FORKED. Since: 0.2.0.
 */
raftify_status raftify_digest_done(struct raftify_node *node,
                                   uint64_t request,
                                   const struct raftify_digest *digest,
                                   struct raftify_error **error);

/**
 * Activates the next version of the state machine for all later commands. Every node applies each
 * command with the version that was active at that point in the log, including during replay. You cannot
 * go back to an older version. COMPLETION: this node's state machine has switched to the version, and
 * `index` is its applied index.
 *
 * Every member must be available and support the version (see "versions" in raftify_config_set).
 * Otherwise nothing changes, and the request fails with RAFTIFY_ERR_MEMBERSHIP and a message that names
 * those members. It also fails while the members' states differ: see raftify_force_machine_version.
 *
 * token, timeout_ms, error: as for raftify_propose.
 * Threads: any, also inside a callback. Blocks: no. Immediate errors (no COMPLETION):
 *   INVALID_ARGUMENT, OVERLOADED, CLOSED, FORKED. Since: 0.1.0.
 */
raftify_status raftify_set_machine_version(struct raftify_node *node,
                                           uint64_t token,
                                           uint32_t version,
                                           int64_t timeout_ms,
                                           struct raftify_error **error);

/**
 * Like raftify_set_machine_version, but sends the request to the cluster's leader.
 *
 * token, timeout_ms, error: as for raftify_client_propose, but RAFTIFY_TIMEOUT_DEFAULT is at least
 *   30 s.
 * Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, OVERLOADED,
 *   CLOSED, FORKED. Since: 0.1.0.
 */
raftify_status raftify_client_set_machine_version(struct raftify_client *client,
                                                  uint64_t token,
                                                  uint32_t version,
                                                  int64_t timeout_ms,
                                                  struct raftify_error **error);

/**
 * Like raftify_set_machine_version, but also activates the version while the members' states differ.
 *
 * token, timeout_ms, error: as for raftify_propose.
 * Threads: any, also inside a callback. Blocks: no. Immediate errors (no COMPLETION):
 *   INVALID_ARGUMENT, OVERLOADED, CLOSED, FORKED. Since: 0.7.0.
 */
raftify_status raftify_force_machine_version(struct raftify_node *node,
                                             uint64_t token,
                                             uint32_t version,
                                             int64_t timeout_ms,
                                             struct raftify_error **error);

/**
 * Like raftify_force_machine_version, but sends the request to the cluster's leader.
 *
 * token, timeout_ms, error: as for raftify_client_propose, but RAFTIFY_TIMEOUT_DEFAULT is at least
 *   30 s.
 * Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, OVERLOADED,
 *   CLOSED, FORKED. Since: 0.7.0.
 */
raftify_status raftify_client_force_machine_version(struct raftify_client *client,
                                                    uint64_t token,
                                                    uint32_t version,
                                                    int64_t timeout_ms,
                                                    struct raftify_error **error);

/**
 * Sets the cluster's state quota to `bytes`, and enforces it. The value is replicated, and takes
 * precedence over the members' "state_quota" settings; 0 returns to those. COMPLETION: this node has the
 * new quota. The request fails with RAFTIFY_ERR_INVALID_ARGUMENT if the state machine reports no size,
 * or if a member does not support quotas yet.
 *
 * token, timeout_ms, error: as for raftify_propose.
 * Threads: any, also inside a callback. Blocks: no. Immediate errors (no COMPLETION):
 *   INVALID_ARGUMENT, OVERLOADED, CLOSED, FORKED. Since: 0.2.0.
 */
raftify_status raftify_set_state_quota(struct raftify_node *node,
                                       uint64_t token,
                                       uint64_t bytes,
                                       int64_t timeout_ms,
                                       struct raftify_error **error);

/**
 * Like raftify_set_state_quota, but sends the request to the cluster's leader.
 *
 * token, timeout_ms, error: as for raftify_client_propose, but RAFTIFY_TIMEOUT_DEFAULT is at least
 *   30 s.
 * Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, OVERLOADED,
 *   CLOSED, FORKED. Since: 0.2.0.
 */
raftify_status raftify_client_set_state_quota(struct raftify_client *client,
                                              uint64_t token,
                                              uint64_t bytes,
                                              int64_t timeout_ms,
                                              struct raftify_error **error);

/**
 * Starts a full comparison of the members' states, at full speed. COMPLETION: the request is committed, and
 * `data` is {"index":N}. The comparison has finished once "verification" in raftify_node_status has a "last" whose
 * "started_index" is above that index. If a member computes no digests, the request fails with
 * RAFTIFY_ERR_MEMBERSHIP.
 *
 * token, timeout_ms, error: as for raftify_propose.
 * Threads: any, also inside a callback. Blocks: no. Immediate errors (no COMPLETION):
 *   INVALID_ARGUMENT, OVERLOADED, CLOSED, FORKED. Since: 0.2.0.
 */
raftify_status raftify_verify(struct raftify_node *node,
                              uint64_t token,
                              int64_t timeout_ms,
                              struct raftify_error **error);

/**
 * Like raftify_verify, but for a client.
 *
 * token, timeout_ms, error: as for raftify_client_propose, but RAFTIFY_TIMEOUT_DEFAULT is at least
 *   30 s.
 * Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, OVERLOADED,
 *   CLOSED, FORKED. Since: 0.2.0.
 */
raftify_status raftify_client_verify(struct raftify_client *client,
                                     uint64_t token,
                                     int64_t timeout_ms,
                                     struct raftify_error **error);

/**
 * Replaces the state of every other member with that of `source`. Each of them first saves its own state in
 * `backups/` in its directory. Commands wait on a node until it has the new state. COMPLETION: the repair is
 * committed, and `data` is {"index":N}. It continues even if nodes crash, and "repair" in raftify_node_status shows its progress.
 *
 * The request fails with RAFTIFY_ERR_MEMBERSHIP if `source` is not a connected member, or if a member is known
 * not to support repairs.
 *
 * token, timeout_ms, error: as for raftify_propose, but without a timeout "conf_change_request_timeout" applies.
 * Threads: any, also inside a callback. Blocks: no. Immediate errors (no COMPLETION):
 *   INVALID_ARGUMENT, OVERLOADED, CLOSED, FORKED. Since: 0.2.0.
 */
raftify_status raftify_repair(struct raftify_node *node,
                              uint64_t token,
                              uint64_t source,
                              int64_t timeout_ms,
                              struct raftify_error **error);

/**
 * Like raftify_repair, but for a client.
 *
 * token, timeout_ms, error: as for raftify_client_propose, but RAFTIFY_TIMEOUT_DEFAULT is at least
 *   30 s.
 * Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, OVERLOADED,
 *   CLOSED, FORKED. Since: 0.2.0.
 */
raftify_status raftify_client_repair(struct raftify_client *client,
                                     uint64_t token,
                                     uint64_t source,
                                     int64_t timeout_ms,
                                     struct raftify_error **error);

/**
 * Removes deleted and overwritten data from every member's log and snapshots, while the cluster serves. The results that
 * sessions keep for retries are dropped too, so such a retry fails with RAFTIFY_ERR_RESULT_LOST. COMPLETION: the erasure is
 * committed, and `data` is {"index":N}. It continues even if nodes crash, and "erasure" in raftify_node_status shows its
 * progress.
 *
 * The request fails with RAFTIFY_ERR_MEMBERSHIP if the state machine has no snapshots, or if a connected member runs an
 * older release.
 *
 * delete_saved_states: unless it is 0, the members also delete the states that they have saved in `backups/`.
 * skip_archiver: unless it is 0, they delete entries that an archiver has yet to read, instead of waiting for it.
 * token, timeout_ms, error: as for raftify_propose.
 * Threads: any, also inside a callback. Blocks: no. Immediate errors (no COMPLETION):
 *   INVALID_ARGUMENT, OVERLOADED, CLOSED, FORKED. Since: 0.10.0.
 */
raftify_status raftify_erase(struct raftify_node *node,
                             uint64_t token,
                             uint32_t delete_saved_states,
                             uint32_t skip_archiver,
                             int64_t timeout_ms,
                             struct raftify_error **error);

/**
 * Like raftify_erase, but for a client.
 *
 * token, timeout_ms, error: as for raftify_client_propose, but RAFTIFY_TIMEOUT_DEFAULT is at least
 *   30 s.
 * Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, OVERLOADED,
 *   CLOSED, FORKED. Since: 0.10.0.
 */
raftify_status raftify_client_erase(struct raftify_client *client,
                                    uint64_t token,
                                    uint32_t delete_saved_states,
                                    uint32_t skip_archiver,
                                    int64_t timeout_ms,
                                    struct raftify_error **error);

/**
 * Stops reporting this node's replaced states. While the members' states differ, a node saves its own state in
 * `backups/` before it catches up from another group's snapshot. It lists that backup in "replaced_states" in
 * raftify_node_status, also after a restart, until you call this function. The backups stay. COMPLETION: `data` is
 * the acknowledged list, [{"index", "source", "backup"}].
 *
 * token, timeout_ms, error: as for raftify_propose.
 * Threads: any, also inside a callback. Blocks: no. Immediate errors (no COMPLETION):
 *   INVALID_ARGUMENT, OVERLOADED, CLOSED, FORKED. Since: 0.3.0.
 */
raftify_status raftify_acknowledge_replaced_states(struct raftify_node *node,
                                                   uint64_t token,
                                                   int64_t timeout_ms,
                                                   struct raftify_error **error);

/**
 * Like raftify_acknowledge_replaced_states, for the node that replies. Only the client's own addresses are asked.
 *
 * token, timeout_ms, error: as for raftify_client_propose.
 * Threads: any. Blocks: no. Immediate errors (no COMPLETION): INVALID_ARGUMENT, OVERLOADED,
 *   CLOSED, FORKED. Since: 0.3.0.
 */
raftify_status raftify_client_acknowledge_replaced_states(struct raftify_client *client,
                                                          uint64_t token,
                                                          int64_t timeout_ms,
                                                          struct raftify_error **error);

/**
 * Returns the contents of the log in a data directory, as JSON: {"identity",
 * "hard_state":{"term","vote","commit"}, "snapshot", "membership", "version_hash", "is_state_invalid", "is_outvoted",
 * "first_index", "last_index", "entries":[{"index","term","type","kind","time_us","proposer",
 * "session","size","data","context","description"}], "next_index"}. Bytes are in hexadecimal.
 * "description" says in words what one of the library's own entries does, and is otherwise null.
 *
 * "kind" is "command" for the application's own entries, otherwise "founding", "record_directory",
 * "reserve_id", "open_session", "close_session", "roll_call", "membership", "empty" or "unknown".
 * "time_us" and "proposer" are null for entries that Raft itself appended. "session" is null unless a
 * client sent the entry in a session.
 *
 * This function is read-only and takes no lock, so you can call it while the node is running.
 *
 * dir: a data directory, or a log_dir that contains exactly one; UTF-8, borrowed for the call.
 * from: the index of the first entry to return, or 0 to start at the oldest entry.
 * limit: the maximum number of entries. "next_index" is the index to continue from, or null.
 * out: receives UTF-8 text, NUL-terminated; owned, free with raftify_string_free.
 * out_len: optional; receives its length without the NUL.
 * error: optional; receives an error object on failure.
 * Threads: any. Blocks: on disk I/O. Errors: INVALID_ARGUMENT, STORAGE, WRONG_DIRECTORY,
 *   CORRUPT_DATA, FORMAT_TOO_NEW. Since: 0.1.0.
 */
raftify_status raftify_inspect(const char *dir,
                               size_t len,
                               uint64_t from,
                               uint64_t limit,
                               char **out,
                               size_t *out_len,
                               struct raftify_error **error);

/**
 * Reads an entire data directory or backup, and reports whether it is intact. This function is
 * read-only and takes no lock, so you can call it while the node is running.
 *
 * The JSON always has {"kind": "directory" or "backup", "whole", "problems": [strings]}. If they are
 * readable, it also has the last entry's "index" and "term", "time_us", "cluster_id", "incarnation",
 * "voters", "learners", "members": {id: addr} and "version". A backup adds "size", "sessions" and "head".
 * If the state starts with a MessagePack bin 32 value, "head" is that value in hexadecimal; otherwise it
 * is null. A directory adds "node_id", "commit", "snapshot": {"index", "size"} or null, and
 * "notes": [strings]. An incomplete directory, such as a copy of a running node's, can have
 * "recoverable". It describes the part that raftify_rebuild would use with the same keys, and adds
 * "known_index", which the log is known to have reached.
 *
 * path: a data directory, a log_dir that contains exactly one, or a backup; UTF-8, borrowed for the
 *   call.
 * out: receives UTF-8 text, NUL-terminated; owned, free with raftify_string_free.
 * out_len: optional; receives its length without the NUL.
 * error: optional; receives an error object on failure.
 * Threads: any. Blocks: on disk I/O. Errors: INVALID_ARGUMENT, STORAGE, WRONG_DIRECTORY (the path is
 *   none of these), FORMAT_TOO_NEW. Since: 0.1.0.
 */
raftify_status raftify_check(const char *path, size_t len, char **out, size_t *out_len, struct raftify_error **error);

/**
 * Verifies a backup, and writes the state machine's own snapshot bytes from it to a new file.
 *
 * backup: the path of a backup; UTF-8.
 * into: the path of a file that does not exist yet; UTF-8.
 * error: optional; receives an error object on failure.
 * Threads: any. Blocks: on disk I/O. Errors: INVALID_ARGUMENT, WRONG_DIRECTORY (it is not a backup),
 *   CORRUPT_DATA, FORMAT_TOO_NEW, DISK_FULL, STORAGE. A failed call leaves no file behind. Since: 0.3.0.
 */
raftify_status raftify_extract_state(const char *backup,
                                     size_t backup_len,
                                     const char *into,
                                     size_t into_len,
                                     struct raftify_error **error);

/**
 * Copies a snapshot's state, and the commands that a node would apply after it, from a data directory to
 * two files. Duplicate and rejected commands are omitted, and each fragment counts as a command. Entries
 * that are not known to be committed are included. This function only reads the directory and takes no
 * lock, so you can call it while the node is running.
 *
 * The JSON has {"snapshot_index" (0 if the log is replayed from its beginning), "commands" (their number),
 * "version" (of the state machine, before the first entry), "activations": [{"index", "number", "hash" in
 * hexadecimal}], "formats": [{"index", "number"}]}. A version or library format is active after its "index".
 *
 * path: a data directory, or a log_dir that contains exactly one; UTF-8, borrowed for the call.
 * from_newest: if 0, the replay begins as early as the log allows; otherwise at the newest snapshot.
 * state_fd, commands_fd: two regular files that are open for writing; borrowed for the call. Their contents
 *   are replaced, and are unspecified after a failure. The first receives the state machine's own snapshot
 *   bytes. The second receives each command's index, term, time_us and length, as little-endian 64-bit
 *   numbers, followed by its bytes.
 * out: receives UTF-8 text, NUL-terminated; owned, free with raftify_string_free.
 * out_len: optional; receives its length without the NUL.
 * error: optional; receives an error object on failure.
 * Threads: any. Blocks: on disk I/O. Errors: INVALID_ARGUMENT (also if the node compacts its log faster
 *   than it can be read), WRONG_DIRECTORY, CORRUPT_DATA, FORMAT_TOO_NEW, DISK_FULL, STORAGE. Since: 0.7.0.
 */
raftify_status raftify_extract_replay(const char *path,
                                      size_t len,
                                      uint32_t from_newest,
                                      int32_t state_fd,
                                      int32_t commands_fd,
                                      char **out,
                                      size_t *out_len,
                                      struct raftify_error **error);

/**
 * Creates the data directories `<into>/node-<id>` for the members of a new cluster. Each gets the state,
 * sessions and versions from a backup, or the full contents of a stopped node's directory. Every entry
 * in that directory is treated as committed from then on. `from` is not modified.
 *
 * The new cluster rejects nodes of the old one. If `from` is a directory, old nodes that come back stop
 * when they learn of the new cluster.
 *
 * from: a backup, or the data directory of a stopped node; UTF-8.
 * into: a directory that is empty or does not exist yet; UTF-8.
 * peers: all members of the new cluster, at least one. They become voters.
 * node_id: the member whose directory to create, or 0 for all members.
 * token: UTF-8; empty for a new cluster. To create another directory for the same cluster, pass the
 *   "token" that an earlier call returned within the last day, with the same data and the same peers.
 * skip: 0, or the index of a command to omit from a data directory. Use it for a command that stops
 *   every node's state machine at each start. No state machine may have applied it. The call fails with
 *   INVALID_CONFIG if the directory shows that its own did, or if there is no command at that index.
 * out: receives UTF-8 text, NUL-terminated; owned, free with raftify_string_free. JSON: {"directories",
 *   "token", "incarnation", "snapshot_index", "last_index", "last_term", "resume_index",
 *   "clock_behind", "unconfirmed"}. New entries come after "resume_index", which is derived from the system
 *   clock; "clock_behind" means that the data was ahead of that clock. "unconfirmed" is the number of
 *   entries that the old directory did not know to be committed. "incomplete" is null, or
 *   {"problem", "known_index"} if the directory is incomplete, as a copy of a running node's can be. Any
 *   writes after "last_index" are then lost, so tell the operator.
 * out_len: optional; receives its length without the NUL.
 * error: optional; receives an error object on failure.
 * Threads: any. Blocks: on disk I/O. Errors: INVALID_ARGUMENT, INVALID_CONFIG, WRONG_DIRECTORY,
 *   DIRECTORY_IN_USE, CORRUPT_DATA, FORMAT_TOO_NEW, STATE_DIVERGED, DISK_FULL, STORAGE. A failed call
 *   leaves no files behind. Since: 0.1.0.
 */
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

/**
 * Verifies and describes the first chunk in `data`, which holds one or more chunks from
 * raftify_client_read_log.
 *
 * The JSON has {"size" (the offset of the next chunk), "first_index", "last_index", "first_time_us",
 * "last_time_us", "covered_us", "repair_index", "commit_index", "term", "incarnation", "cluster_id",
 * "store_kind", "code", "has_erasure", "entries"}. Every command that was acknowledged before "covered_us"
 * is at or below "last_index". If "repair_index" is not 0, restoring that entry or a later one needs a newer
 * backup. If "has_erasure" is true, store the chunk before you read the next one, because the nodes then
 * delete its entries.
 *
 * data: len bytes, borrowed for the call.
 * with_entries: if 0, "entries" is empty. Otherwise it lists them like raftify_inspect, with "offset", the
 *   position of the entry's data in `data`, instead of "data" and "context".
 * out: receives UTF-8 text, NUL-terminated; owned, free with raftify_string_free.
 * out_len: optional; receives its length without the NUL.
 * error: optional; receives an error object on failure.
 * Threads: any. Blocks: no. Errors: INVALID_ARGUMENT, CORRUPT_DATA, FORMAT_TOO_NEW. Since: 0.4.0.
 */
raftify_status raftify_inspect_chunk(const uint8_t *data,
                                     size_t len,
                                     uint32_t with_entries,
                                     char **out,
                                     size_t *out_len,
                                     struct raftify_error **error);

/**
 * Like raftify_rebuild, but restores a backup and the entries that follow it, up to an index or a time. If
 * that point is inside a command that spans entries, the restore ends before that command. The new nodes
 * replay the entries at their first start, and replace the state of a durable state machine. The old
 * cluster is not affected.
 *
 * base: the path of a backup; UTF-8.
 * log: the path of a file with chunks from raftify_client_read_log, in order; UTF-8. They may overlap each
 *   other and the backup.
 * into, peers, node_id, token: as for raftify_rebuild. An empty `into` with no peers
 *   only checks the entries, and writes nothing.
 * to_index, to_time_us: the last index and the latest time to restore; UINT64_MAX sets no limit.
 * newest_index, newest_term: the highest that are known to have been used. The new cluster exceeds them.
 * cancel: optional; a byte that is 0, and that another thread may set to 1 to end the call with CLOSED.
 * out: as for raftify_rebuild. The JSON adds "time_us", the time of the last entry, and "code", a list of
 *   [the `code` setting of the member that sent the entries, their last index].
 * out_len: optional; receives its length without the NUL.
 * error: optional; receives an error object on failure.
 * Threads: any. Blocks: on disk I/O. Errors: as for raftify_rebuild, and CLUSTER_MISMATCH and CLOSED.
 *   CORRUPT_DATA names entries that are missing or belong to another log. INVALID_CONFIG reports a target
 *   before the backup, after the last index or after a repair. Since: 0.4.0.
 */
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

/**
 * Creates the data directory `<log_dir>/node-<node_id>` from a directory written by the raftify 0.1.x
 * crate. It copies the old snapshot and entries, and treats all of them as committed. That includes
 * entries above the stored commit index, because that index lags. It drops only stale entries at the
 * end of the log that a later leader had replaced. Import just one directory per cluster, and let the
 * other members join with empty directories. The old directory is not modified.
 *
 * old: UTF-8 path of the old directory. Its node must not be running.
 * log_dir: UTF-8 path.
 * node_id: greater than 0.
 * raft_addr: the host:port that other members will connect to; UTF-8.
 * cluster_id: UTF-8; must match the settings that the node will be started with. A length of 0 selects
 *   the default.
 * peers: the future members, with or without this node; NULL if peer_count is 0.
 * out: receives JSON {"directory", "snapshot", "first_index", "last_index", "term", "commands",
 *   "newly_committed", ...}; owned, free with raftify_string_free.
 * out_len: optional; receives its length without the NUL.
 * error: optional; receives an error object on failure.
 * Threads: any. Blocks: on disk I/O. Errors: INVALID_ARGUMENT, INVALID_CONFIG, WRONG_DIRECTORY,
 *   DIRECTORY_IN_USE, CORRUPT_DATA, DISK_FULL, STORAGE. A failed call leaves no files behind.
 *   Since: 0.1.0.
 */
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

/**
 * Closes the descriptors that a forked child has inherited. If the parent has used this library, call it
 * in the child right after fork() (`pthread_atfork`, Python's `os.register_at_fork`). It closes the
 * descriptors of queues, directory locks and all sockets. Without this call, ports stay bound and peer
 * connections stay open after the parent has closed them, until the child exits.
 *
 * The call is not needed before an exec, because all of this library's descriptors are close-on-exec. A
 * second call has no effect.
 *
 * The parent's handles are invalid in the child, with or without this call. Calls return
 * `RAFTIFY_ERR_FORKED`. Freeing a handle returns the same status and leaks the handle. No call waits for a
 * thread.
 *
 * Threads: the thread that forked, which is the child's only thread. Blocks: no; waits for no lock.
 *   Errors: none. Since: 0.1.0.
 */
void raftify_after_fork_in_child(void);

/**
 * Returns the size and field offsets of a public struct in this build, so that bindings can check their
 * own declarations. `which` is 0: raftify_event, 1: raftify_entry, 2: raftify_proposal,
 * 3: raftify_peer, 4: raftify_member_change, 5: raftify_machine, 6: raftify_outcome,
 * 7: raftify_digest_part, 8: raftify_digest.
 *
 * out: borrowed for the call; receives up to `capacity` numbers: the size, then the offset of each
 *   field in declaration order.
 * Returns: the total count of numbers, or 0 if there is no such struct.
 * Threads: any. Blocks: no. Errors: none; if `out` is NULL, nothing is written. Since: 0.1.0.
 */
size_t raftify_struct_layout(uint32_t which, size_t *out, size_t capacity);

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

#endif  /* RAFTIFY_H */
