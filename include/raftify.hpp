/*
 * Raft nodes and clients for C++17. This is a thin wrapper around raftify.h that needs only the standard library.
 *
 *   raftify::Node node(1, {{1, "127.0.0.1:7001"}}, {{"log_dir", "data"}}, machine, listener);
 *   std::string result = node.propose("a command").get().data;  // what machine.apply() returned for it
 *   node.read().get();                                          // now `machine` is up to date
 *
 *   raftify::Client client("127.0.0.1:7001,127.0.0.1:7002");
 *   client.propose("a command").get();
 *
 * Each node or client has one thread, which waits for the library's records, calls the state machine and completes
 * the futures (the "pull form" of raftify.h). Exceptions therefore never unwind into the library. An exception from
 * the state machine becomes an error message.
 */
#pragma once

#include <raftify.h>

#include <algorithm>
#include <array>
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <exception>
#include <functional>
#include <future>
#include <map>
#include <memory>
#include <mutex>
#include <optional>
#include <stdexcept>
#include <string>
#include <string_view>
#include <thread>
#include <unordered_map>
#include <utility>
#include <vector>

namespace raftify {

/// An error from the library. what() returns a human-readable message.
class Error : public std::runtime_error {
 public:
  explicit Error(const raftify_error* error)
      : std::runtime_error(raftify_error_message(error)),
        code(raftify_error_code(error)),
        name(raftify_status_name(code)),
        retryable(raftify_error_retryable(error) != 0),
        leader_id(raftify_error_leader_id(error)),
        leader_addr(raftify_error_leader_addr(error)),
        json(raftify_error_json(error)) {
    const int32_t known = raftify_error_committed(error);
    if (known >= 0) committed = known == 1;
  }

  int32_t code;                   ///< RAFTIFY_ERR_*
  std::string name;               ///< "Timeout", "NoLeader", ...
  std::optional<bool> committed;  ///< True: committed. False: never will be. Empty: the outcome is unknown.
  bool retryable;                 ///< The request did not take effect, and a retry may succeed.
  uint64_t leader_id;             ///< The leader, if the error names one; otherwise 0.
  std::string leader_addr;        ///< Its host:port; otherwise empty.
  std::string json;               ///< All details; see raftify_error_json.
};

/// Throw this from StateMachine::apply if a command fails in the same way on every node, for example
/// because it is malformed.
class CommandFailed : public std::runtime_error {
 public:
  using std::runtime_error::runtime_error;
};

/// The replicated state. The node's thread calls all of these functions, in log order. To read the state from
/// another thread, use a lock. The functions must not wait on one of the node's futures: that would deadlock,
/// because the same thread completes them.
class StateMachine {
 public:
  virtual ~StateMachine() = default;

  /// Applies a command and returns the result for its proposer. The result must depend only on the command and the
  /// state. Any exception other than CommandFailed, such as std::bad_alloc, stops this node.
  virtual std::string apply(std::string_view command) = 0;

  /// Serializes the whole state. If it throws, the node keeps running and retries later.
  virtual std::string snapshot() = 0;

  /// Replaces the state with one that snapshot() returned. If it throws, the node stops.
  virtual void restore(std::string_view state) = 0;

  /// Answers a query without changing the state. Called only if the node's answers_queries setting is "true".
  /// If it throws, the query's sender receives the exception's message.
  virtual std::string query(std::string_view) { throw CommandFailed("this state machine does not support queries"); }
};

/// The outcome of a request.
struct Completion {
  uint64_t index;    ///< The entry's log index. For a read, the state machine's applied index.
  std::string data;  ///< The result of apply(), the answer to a query, or JSON for a snapshot or a new member.
};

/// Events that a node reports: it is ready to serve, its status changed, it logged a message, or it has stopped.
enum class Event { ready, notice, log, closed };

using Settings = std::map<std::string, std::string>;  ///< By name, see raftify_config_set.
using Members = std::map<uint64_t, std::string>;      ///< host:port by id.

constexpr std::chrono::milliseconds default_timeout{RAFTIFY_TIMEOUT_DEFAULT};
constexpr std::chrono::milliseconds no_timeout{RAFTIFY_TIMEOUT_NONE};

namespace detail {

template <auto Free>
struct Deleter {
  template <class T>
  void operator()(T* handle) const {
    Free(handle);
  }
};
template <class T, auto Free>
using Handle = std::unique_ptr<T, Deleter<Free>>;

/// Calls a library function whose last parameter receives the error, and throws on failure.
template <class Function, class... Arguments>
void call(Function function, Arguments... arguments) {
  raftify_error* error = nullptr;
  const raftify_status status = function(arguments..., &error);
  const Handle<raftify_error, raftify_error_free> owned(error);
  if (status != RAFTIFY_OK) throw Error(error);
}

/// Like call(), for a function that returns an owned handle through its second-to-last parameter.
template <class Owner, class Function, class... Arguments>
void open(Owner& owner, Function function, Arguments... arguments) {
  typename Owner::pointer handle = nullptr;
  call(function, arguments..., &handle);
  owner.reset(handle);
}

inline const uint8_t* bytes(std::string_view text) { return reinterpret_cast<const uint8_t*>(text.data()); }

inline Error error_of(const raftify_event& event) {
  return Error(Handle<raftify_error, raftify_error_free>(raftify_event_error(&event)).get());
}

inline Handle<raftify_config, raftify_config_free> config_of(const Settings& settings) {
  if (raftify_abi_version() != RAFTIFY_ABI_VERSION)
    throw std::runtime_error("the library has ABI " + std::to_string(raftify_abi_version()) + ", this program was made for " +
                             std::to_string(RAFTIFY_ABI_VERSION) + "; build it with the library's own raftify.h");
  Handle<raftify_config, raftify_config_free> config(raftify_config_new());
  for (const auto& [name, value] : settings)
    call(raftify_config_set, config.get(), name.data(), name.size(), value.data(), value.size());
  return config;
}

/// The raftify.h functions that exist for both nodes and clients.
struct OfNode {
  using Handle = detail::Handle<raftify_node, raftify_node_free>;
  static constexpr auto propose = raftify_propose;
  static constexpr auto query = raftify_query;
  static constexpr auto change_members = raftify_change_members;
  static constexpr auto transfer_leader = raftify_transfer_leader;
  static constexpr auto snapshot = raftify_snapshot;
};
struct OfClient {
  using Handle = detail::Handle<raftify_client, raftify_client_free>;
  static constexpr auto propose = raftify_client_propose;
  static constexpr auto query = raftify_client_query;
  static constexpr auto change_members = raftify_client_change_members;
  static constexpr auto transfer_leader = raftify_client_transfer_leader;
  static constexpr auto snapshot = raftify_client_snapshot;
};

/// Sends requests to a cluster through a node or a client. Each future yields the outcome or throws an Error.
/// Every future completes, at the latest when it times out or when the node or client shuts down.
template <class Of>
class Requests {
 public:
  using Timeout = std::chrono::milliseconds;

  Requests(const Requests&) = delete;
  Requests& operator=(const Requests&) = delete;

  /// Replicates a command. On a node, the future completes once that node has applied the command.
  std::future<Completion> propose(std::string_view command, Timeout timeout = default_timeout) {
    return request(Of::propose, timeout, bytes(command), command.size());
  }

  /// Queries the state machine. The answer reflects everything that was acknowledged anywhere before this call.
  std::future<Completion> query(std::string_view question, Timeout timeout = default_timeout) {
    const uint64_t* const never_asked = nullptr;
    return request(Of::query, timeout, bytes(question), question.size(), uint64_t{0}, never_asked);
  }

  /// Adds a member. It starts as a learner, and becomes a voter once it has caught up.
  std::future<Completion> add_member(uint64_t id, std::string_view addr, Timeout timeout = default_timeout) {
    return change({RAFTIFY_MEMBER_ADD, 0, id, addr.data(), addr.size()}, timeout);
  }

  /// Removes a member permanently.
  std::future<Completion> remove_member(uint64_t id, Timeout timeout = default_timeout) {
    return change({RAFTIFY_MEMBER_REMOVE, 0, id, nullptr, 0}, timeout);
  }

  /// Transfers leadership to the member `to`, or to the most up-to-date member if `to` is 0.
  std::future<Completion> transfer_leader(uint64_t to = 0, Timeout timeout = default_timeout) {
    return request(Of::transfer_leader, timeout, to);
  }

  /// Takes a snapshot now. Nodes also take snapshots automatically; see the snapshot_entries setting.
  std::future<Completion> snapshot(Timeout timeout = default_timeout) { return request(Of::snapshot, timeout); }

 protected:
  Requests() {
    open(runtime_, raftify_runtime_new);
    open(queue_, raftify_queue_new, RAFTIFY_WAKE_NONE, nullptr, nullptr, nullptr);
  }
  ~Requests() = default;

  template <class Function, class... Arguments>
  std::future<Completion> request(Function submit, Timeout timeout, Arguments... arguments) {
    std::promise<Completion> promise;
    std::future<Completion> future = promise.get_future();
    std::unique_lock lock(mutex_);
    const uint64_t token = ++last_token_;
    pending_.emplace(token, std::move(promise));  // register first: it can complete as soon as it is submitted
    lock.unlock();
    try {
      call(submit, handle_.get(), token, arguments..., timeout.count());
    } catch (const Error&) {
      take(token).set_exception(std::current_exception());  // rejected, so no completion will arrive
    }
    return future;
  }

  /// Completes futures, and passes all other records to `handle`, until the node or client has closed.
  template <class Handler>
  void run(Handler handle) {
    std::array<raftify_event, 64> events;
    for (int32_t last = 0; last != RAFTIFY_EVENT_CLOSED;) {
      raftify_queue_wait(queue_.get(), -1);
      const size_t count = raftify_queue_drain(queue_.get(), events.data(), events.size());
      drained_at_ = std::chrono::steady_clock::now();
      for (size_t i = 0; i < count; ++i) {
        const raftify_event& event = events[i];
        last = event.kind;
        if (event.kind != RAFTIFY_EVENT_COMPLETION || event.token == 0)
          handle(event, std::string_view(reinterpret_cast<const char*>(event.data), event.len));
        else if (event.status == RAFTIFY_OK)
          take(event.token).set_value({event.index, std::string(reinterpret_cast<const char*>(event.data), event.len)});
        else
          take(event.token).set_exception(std::make_exception_ptr(error_of(event)));
      }
    }
  }

  /// When the records that are being handled were drained.
  std::chrono::steady_clock::time_point drained_at_;

 private:
  std::future<Completion> change(raftify_member_change one, Timeout timeout) {
    return request(Of::change_members, timeout, &one, size_t{1});
  }

  std::promise<Completion> take(uint64_t token) {
    const std::lock_guard lock(mutex_);
    return std::move(pending_.extract(token).mapped());
  }

  std::mutex mutex_;  // guards pending_ and last_token_
  std::unordered_map<uint64_t, std::promise<Completion>> pending_;
  uint64_t last_token_ = 0;

 protected:
  // Destroyed in reverse order of declaration, which is the order that the library requires.
  Handle<raftify_runtime, raftify_runtime_free> runtime_;
  Handle<raftify_queue, raftify_queue_free> queue_;
  typename Of::Handle handle_;
  std::thread thread_;
};

}  // namespace detail

/// A member of a cluster. Any thread may call any function at any time, except close() and the destructor.
class Node final : public detail::Requests<detail::OfNode> {
 public:
  /// Called on the node's thread, like the state machine. It must not throw. `json` is valid only during the call.
  using Listener = std::function<void(Event event, std::string_view json)>;

  /// Starts node `id` of a cluster whose initial members are `members`. Requests are accepted immediately, and served
  /// after Event::ready. `machine` must be empty, and must outlive the node.
  Node(uint64_t id, const Members& members, const Settings& settings, StateMachine& machine,
       Listener listener = [](Event, std::string_view) {})
      : machine_(machine), listener_(std::move(listener)) {
    const auto config = detail::config_of(settings);
    const std::string& address = members.at(id);
    std::vector<raftify_peer> peers;
    for (const auto& [peer, addr] : members) peers.push_back({peer, addr.data(), addr.size()});
    detail::open(handle_, raftify_node_start, runtime_.get(), queue_.get(), config.get(), id, address.data(), address.size(),
                 peers.data(), peers.size(), 1, nullptr);
    thread_ = std::thread([this] { run([this](const raftify_event& event, std::string_view data) { handle(event, data); }); });
  }

  ~Node() { end(default_timeout); }

  /// Prepares a linearizable read. When the future completes, the state machine has applied everything that was
  /// acknowledged anywhere before this call.
  std::future<Completion> read(Timeout timeout = default_timeout) { return request(raftify_read, timeout); }

  /// Returns the node's view of its cluster as JSON, see raftify_node_status.
  std::string status() const {
    char* text = nullptr;
    detail::call(raftify_node_status, handle_.get(), &text, nullptr);
    return detail::Handle<char, raftify_string_free>(text).get();
  }

  /// Shuts the node down gracefully and completes all pending requests. If an Error stopped the node, throws it.
  void close(Timeout timeout = default_timeout) {
    end(timeout);
    if (failure_) throw Error(*failure_);
  }

 private:
  void end(Timeout timeout) {
    if (!thread_.joinable()) return;
    raftify_node_close(handle_.get(), timeout.count());
    thread_.join();  // runs until CLOSED, because the node may need its state machine until then
  }

  void handle(const raftify_event& event, std::string_view data) {
    using namespace std::chrono;
    const auto began = steady_clock::now();
    dispatch(event, data);
    const auto ended = steady_clock::now();

    // A snapshot or a slow command is no overload, so the queries that it has delayed get time to run.
    if (event.kind != RAFTIFY_EVENT_QUERY && ended - began >= milliseconds(250)) {
      const auto grace = std::min<steady_clock::duration>((ended - began) / 2, seconds(1));
      pause_grace_ends_ = std::max(pause_grace_ends_, ended + grace);
    }
  }

  void dispatch(const raftify_event& event, std::string_view data) {
    switch (event.kind) {
      case RAFTIFY_EVENT_COMPLETION:
        return listener_(Event::ready, data);
      // After the machine has failed, skip its requests: they depend on commands that it did not apply.
      case RAFTIFY_EVENT_APPLY:
        if (!broken_) on_apply(event);
        break;
      case RAFTIFY_EVENT_SNAPSHOT:
        if (!broken_) on_snapshot(event);
        break;
      case RAFTIFY_EVENT_RESTORE:
        if (!broken_) on_restore(event);
        break;
      case RAFTIFY_EVENT_QUERY:
        if (!broken_) on_query(event, data);
        break;
      case RAFTIFY_EVENT_NOTICE:
        return listener_(Event::notice, data);
      case RAFTIFY_EVENT_LOG:
        return listener_(Event::log, data);
      case RAFTIFY_EVENT_CLOSED:
        if (event.status != RAFTIFY_OK) failure_ = detail::error_of(event);
        return listener_(Event::closed, data);
    }
  }

  void on_apply(const raftify_event& event) {
    const auto* entries = reinterpret_cast<const raftify_entry*>(event.data);
    uint64_t index = event.index;
    try {
      std::vector<std::string> results;
      std::vector<raftify_outcome> outcomes;
      results.reserve(event.count);  // must not reallocate: the outcomes point into these strings
      for (uint32_t i = 0; i < event.count; ++i) {
        index = entries[i].index;
        std::string result;
        bool failed = false;
        try {
          result = machine_.apply({reinterpret_cast<const char*>(event.data) + entries[i].offset, entries[i].len});
        } catch (const CommandFailed& failure) {
          result = failure.what();
          failed = true;
        }
        if (!failed && entries[i].wanted == 0) continue;
        const std::string& kept = results.emplace_back(std::move(result));
        outcomes.push_back({index, detail::bytes(kept), kept.size(), failed, 0});
      }
      detail::call(raftify_apply_done, handle_.get(), event.token, outcomes.data(), outcomes.size());
    } catch (...) {
      broken_ = true;
      answer_failure(raftify_machine_failed, event.token, index);
    }
  }

  void on_snapshot(const raftify_event& event) {
    try {
      const std::string state = machine_.snapshot();
      detail::call(raftify_snapshot_chunk, handle_.get(), event.token, detail::bytes(state), state.size());
      detail::call(raftify_snapshot_done, handle_.get(), event.token, 0, nullptr, 0);
    } catch (...) {
      answer_failure(raftify_snapshot_done, event.token, 1);
    }
  }

  void on_restore(const raftify_event& event) {
    try {
      std::string state;
      std::vector<uint8_t> piece(1 << 18);
      for (size_t n = 1; n > 0; state.append(reinterpret_cast<const char*>(piece.data()), n))
        detail::call(raftify_restore_read, handle_.get(), event.token, state.size(), piece.data(), piece.size(), &n);
      machine_.restore(state);
      detail::call(raftify_restore_done, handle_.get(), event.token);
    } catch (...) {
      broken_ = true;
      answer_failure(raftify_machine_failed, event.token, event.index);
    }
  }

  void on_query(const raftify_event& event, std::string_view question) {
    const auto now = std::chrono::steady_clock::now();
    const auto waited_us = (now - drained_at_) / std::chrono::microseconds(1);
    if (static_cast<uint64_t>(waited_us) > event.index && now >= pause_grace_ends_) {
      raftify_skip_query(handle_.get(), event.token, nullptr);
      return;
    }

    std::string answer;
    int32_t failed = 0;
    try {
      answer = machine_.query(question);
    } catch (...) {
      answer = text_of_exception();
      failed = 1;
    }
    // This call fails only if the node is shutting down.
    raftify_answer(handle_.get(), event.token, failed, detail::bytes(answer), answer.size(), nullptr);
  }

  /// Returns the message of the current exception.
  static std::string text_of_exception() {
    try {
      throw;
    } catch (const std::exception& exception) {
      return exception.what();
    } catch (...) {
      return "an exception of an unknown type";
    }
  }

  /// Answers a state machine request with the current exception as the failure.
  template <class Function, class Detail>
  void answer_failure(Function answer, uint64_t request, Detail detail) {
    const std::string reason = text_of_exception();
    answer(handle_.get(), request, detail, reason.data(), reason.size(), nullptr);
  }

  StateMachine& machine_;
  Listener listener_;
  std::chrono::steady_clock::time_point pause_grace_ends_;
  bool broken_ = false;           // the machine has failed; used only by the node's thread
  std::optional<Error> failure_;  // written by the thread, read after it is joined
};

/// A client that uses a cluster without being a member. It finds the leader and follows leader changes. Any thread
/// may call any function at any time, except the destructor.
class Client final : public detail::Requests<detail::OfClient> {
 public:
  /// `addrs` is the host:port of one or more members, comma-separated. For the settings, see raftify_client_new_with.
  explicit Client(std::string_view addrs, const Settings& settings = {}) {
    const auto config = detail::config_of(settings);
    detail::open(handle_, raftify_client_new_with, runtime_.get(), queue_.get(), config.get(), addrs.data(), addrs.size());
    thread_ = std::thread([this] { run([](const raftify_event&, std::string_view) {}); });
  }

  ~Client() {
    handle_.reset();  // completes all futures, and then the thread exits
    thread_.join();
  }

  /// Requests the status of the first member that responds. Completion::data holds it as JSON.
  std::future<Completion> status(Timeout timeout = default_timeout) { return request(raftify_client_status, timeout); }
};

}  // namespace raftify
