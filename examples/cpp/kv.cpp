/*
 * A replicated key-value store with a line-based TCP protocol. Each process is one node.
 *
 *   kv ID DIRECTORY PORT ID=HOST:PORT [ID=HOST:PORT ...]
 *
 * ID is this node's id, DIRECTORY is its data directory, and PORT is its client port on 127.0.0.1. The remaining
 * arguments are the Raft addresses of all nodes, including this one. Send requests to any node, one per line:
 *
 *   put KEY VALUE  ->  ok INDEX
 *   get KEY        ->  value VALUE | none          (linearizable: sees every write acknowledged by any node)
 *   del KEY        ->  ok INDEX
 *   status         ->  one line of JSON
 *                  or  error NAME JSON
 *
 * Threading: the node (raftify.hpp) applies commands on its own thread. Each client connection has a thread that
 * submits a request and blocks until it completes.
 */
#include <netinet/in.h>
#include <poll.h>
#include <sys/socket.h>
#include <unistd.h>

#include <cerrno>
#include <charconv>
#include <csignal>
#include <iostream>
#include <limits>
#include <list>
#include <system_error>

#include <raftify.hpp>

using namespace std::literals;

namespace {

constexpr size_t max_clients = 64, max_line = 65536;

// ---- the state machine

struct Request {
  std::string_view verb, key, value;
};

/// Parses `put KEY VALUE`, `get KEY` or `del KEY`. Returns std::nullopt for any other line.
std::optional<Request> parse(std::string_view line) {
  const size_t first = line.find(' ');
  if (first == line.npos || line.find_first_of("\n\0"sv) != line.npos) return {};
  const size_t second = line.find(' ', first + 1);
  const bool has_value = second != line.npos;
  const Request request{line.substr(0, first), line.substr(first + 1, second - first - 1),
                        has_value ? line.substr(second + 1) : ""};
  const bool known = has_value ? request.verb == "put" : request.verb == "get" || request.verb == "del";
  if (!known || request.key.empty()) return {};
  return request;
}

/// A command is the client's request line, and a snapshot is a list of `put` commands, one per line.
class Store : public raftify::StateMachine {
 public:
  std::string apply(std::string_view command) override {
    const std::lock_guard lock(mutex_);
    change(pairs_, command);
    return {};
  }

  std::string snapshot() override {
    std::string state;  // no lock needed: this thread is the only writer
    for (const auto& [key, value] : pairs_) state += "put " + key + ' ' + value + '\n';
    return state;
  }

  void restore(std::string_view state) override {
    Pairs pairs;
    for (size_t at = 0, end; (end = state.find('\n', at)) != state.npos; at = end + 1)
      change(pairs, state.substr(at, end - at));
    const std::lock_guard lock(mutex_);
    pairs_.swap(pairs);
  }

  std::optional<std::string> get(std::string_view key) const {
    const std::lock_guard lock(mutex_);
    const auto found = pairs_.find(key);
    return found == pairs_.end() ? std::nullopt : std::optional(found->second);
  }

 private:
  using Pairs = std::map<std::string, std::string, std::less<>>;

  static void change(Pairs& pairs, std::string_view command) {
    const auto request = parse(command);
    if (!request || request->verb == "get") throw raftify::CommandFailed("malformed command");
    if (request->verb == "put")
      pairs.insert_or_assign(std::string(request->key), request->value);
    else
      pairs.erase(std::string(request->key));
  }

  mutable std::mutex mutex_;  // held for writes, and for reads by client threads
  Pairs pairs_;
};

// ---- clients

std::string answer(raftify::Node& node, const Store& store, std::string_view line) {
  try {
    if (line == "status") return node.status();
    const auto request = parse(line);
    if (!request) return "error use: put KEY VALUE, get KEY, del KEY, status";
    if (request->verb != "get") return "ok " + std::to_string(node.propose(line).get().index);
    node.read().get();
    const auto value = store.get(request->key);
    return value ? "value " + *value : "none";
  } catch (const raftify::Error& error) {
    return "error " + error.name + ' ' + error.json;
  }
}

bool send_all(int fd, std::string_view text) {
  while (!text.empty()) {
    const ssize_t n = send(fd, text.data(), text.size(), 0);
    if (n < 0) return false;
    text.remove_prefix(static_cast<size_t>(n));
  }
  return true;
}

/// Serves requests sequentially. The blocking send applies backpressure, so a slow client cannot exhaust memory.
/// Because of noexcept, std::bad_alloc terminates the process, which the cluster tolerates like any other crash.
void serve(int fd, raftify::Node& node, const Store& store) noexcept {
  std::string in;
  std::array<char, 4096> piece;
  while (in.size() < max_line) {  // disconnect the client if a line is too long
    const ssize_t n = recv(fd, piece.data(), piece.size(), 0);
    if (n <= 0) return;
    in.append(piece.data(), static_cast<size_t>(n));
    size_t at = 0;
    for (size_t end; (end = in.find('\n', at)) != in.npos; at = end + 1) {
      std::string_view line(in.data() + at, end - at);
      if (line.ends_with('\r')) line.remove_suffix(1);
      if (!send_all(fd, answer(node, store, line) + '\n')) return;
    }
    in.erase(0, at);
  }
}

/// A connection and the thread that serves it.
struct Client {
  Client(int accepted, raftify::Node& node, const Store& store)
      : fd(accepted), served(std::async(std::launch::async, [accepted, &node, &store] {
          serve(accepted, node, store);
          shutdown(accepted, SHUT_RDWR);  // only the destructor closes it, so the descriptor cannot be reused early
        })) {}
  ~Client() {
    shutdown(fd, SHUT_RDWR);
    served.wait();
    close(fd);
  }

  const int fd;
  const std::future<void> served;
};

int listen_on(uint16_t port) {
  sockaddr_in address{};
  address.sin_family = AF_INET;
  address.sin_port = htons(port);
  address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
  const int one = 1, fd = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK, 0);
  if (fd < 0 || setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &one, sizeof one) != 0 ||
      bind(fd, reinterpret_cast<const sockaddr*>(&address), sizeof address) != 0 || listen(fd, 16) != 0)
    throw std::runtime_error("cannot listen on 127.0.0.1:" + std::to_string(port) + ": " +
                             std::generic_category().message(errno) + "; take another port");
  return fd;
}

// ---- startup and shutdown

int stop_pipe[2];  // becomes readable when a shutdown is requested

void stop(int = 0) {
  if (write(stop_pipe[1], "x", 1) < 0) return;
}

template <class Number>
Number number(const std::string& text) {
  Number n = 0;
  const auto [end, error] = std::from_chars(text.data(), text.data() + text.size(), n);
  if (error != std::errc() || end != text.data() + text.size() || n == 0)
    throw std::invalid_argument(text + " is not a number from 1 to " +
                                std::to_string(std::numeric_limits<Number>::max()));
  return n;
}

int run(uint32_t id, const std::string& directory, uint16_t port, const std::map<uint64_t, std::string>& members) {
  const int listener = listen_on(port);
  if (pipe(stop_pipe) != 0) throw std::system_error(errno, std::generic_category(), "pipe");
  std::signal(SIGTERM, stop);
  std::signal(SIGINT, stop);
  std::signal(SIGPIPE, SIG_IGN);  // make send() fail with EPIPE if the client has disconnected

  Store store;
  raftify::Node node(id, members, {{"log_dir", directory}, {"log_level", "warning"}}, store,
                     [](raftify::Event event, std::string_view json) {
                       if (event == raftify::Event::ready)
                         std::cout << "ready " << json << std::endl;
                       else if (event == raftify::Event::closed)
                         stop();
                       else
                         std::cerr << json << '\n';
                     });

  std::list<Client> clients;
  std::array<pollfd, 2> polled{{{listener, POLLIN, 0}, {stop_pipe[0], POLLIN, 0}}};
  for (;;) {
    if (poll(polled.data(), polled.size(), -1) < 0) continue;
    if (polled[1].revents != 0) break;
    clients.remove_if([](const Client& client) { return client.served.wait_for(0s) == std::future_status::ready; });
    const int fd = accept(listener, nullptr, nullptr);
    if (fd < 0) continue;  // for example, the client has already disconnected
    if (clients.size() < max_clients) {
      try {
        clients.emplace_back(fd, node, store);
        continue;
      } catch (const std::system_error&) {  // cannot start a thread: reject the connection
      }
    }
    close(fd);
  }

  // In-flight requests still get a response. After the node closes, clients have one second to read it.
  for (const Client& client : clients) shutdown(client.fd, SHUT_RD);
  int status = 0;
  try {
    node.close();
  } catch (const raftify::Error& error) {
    std::cerr << "the node has ended: " << error.json << '\n';
    status = 1;
  }
  const auto patience = std::chrono::steady_clock::now() + 1s;
  for (const Client& client : clients) client.served.wait_until(patience);
  return status;
}

}  // namespace

int main(int argc, char** argv) {
  if (argc < 5) {
    std::cerr << "use: " << argv[0] << " ID DIRECTORY PORT ID=HOST:PORT [ID=HOST:PORT ...]\n";
    return 2;
  }
  try {
    const auto id = number<uint32_t>(argv[1]);
    const auto port = number<uint16_t>(argv[3]);
    std::map<uint64_t, std::string> members;
    for (int i = 4; i < argc; ++i) {
      const std::string member = argv[i];
      const size_t sign = member.find('=');
      if (sign == member.npos) throw std::invalid_argument(member + " is not ID=HOST:PORT");
      if (!members.emplace(number<uint32_t>(member.substr(0, sign)), member.substr(sign + 1)).second)
        throw std::invalid_argument(member + ": the cluster has another node of that number");
    }
    if (!members.contains(id)) throw std::invalid_argument("the cluster has no address for node " + std::to_string(id));
    return run(id, argv[2], port, members);
  } catch (const std::invalid_argument& wrong) {
    std::cerr << wrong.what() << '\n';
    return 2;
  } catch (const raftify::Error& error) {
    std::cerr << error.name << ": " << error.what() << '\n';
  } catch (const std::exception& error) {
    std::cerr << error.what() << '\n';
  }
  return 1;
}
