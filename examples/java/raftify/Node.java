package raftify;

import static java.lang.foreign.MemorySegment.NULL;
import static java.lang.foreign.ValueLayout.ADDRESS;
import static java.lang.foreign.ValueLayout.JAVA_BYTE;
import static java.lang.foreign.ValueLayout.JAVA_LONG;
import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.ByteArrayOutputStream;
import java.lang.foreign.Arena;
import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.Consumer;
import java.util.function.Supplier;
import raftify.StateMachine.CommandException;

/**
 * One member of a cluster. Requests block until they complete or time out. This class is
 * thread-safe, and can be used from virtual threads.
 */
public final class Node implements AutoCloseable {
  /** A command's log index, and the result that apply returned for it. */
  public record Applied(long index, byte[] result) {}

  private static final int WAKE_NONE = 0;
  private static final long TIMEOUT_NONE = -1, TIMEOUT_DEFAULT = -2, EVENTS = 256;

  private final StateMachine machine;
  private final Consumer<String> log;
  private final AtomicLong lastToken = new AtomicLong();
  private final Map<Long, CompletableFuture<Applied>> pending = new ConcurrentHashMap<>();
  private final CompletableFuture<RaftifyException> end = new CompletableFuture<>();

  private MemorySegment runtime = NULL, queue = NULL, node = NULL;
  private boolean freed;
  private Throwable machineFailure;

  private Node(StateMachine machine, Consumer<String> log) {
    this.machine = machine;
    this.log = log;
  }

  /**
   * Starts a node. Returns once it has restored its snapshot, if any, and is listening.
   *
   * @param address the host:port that other members connect to
   * @param members the addresses of the initial members, by node id
   * @param settings see raftify_config_set in raftify.h
   * @param log callback for notices and log records, each a JSON object
   */
  public static Node start(
      long id,
      String address,
      Map<Long, String> members,
      Map<String, String> settings,
      StateMachine machine,
      Consumer<String> log)
      throws RaftifyException, InterruptedException {
    var node = new Node(machine, log);
    var ready = new CompletableFuture<Applied>();
    node.pending.put(0L, ready); // a completion with token 0 signals that the node is ready
    node.open(id, address, members, settings);
    Thread.ofPlatform().daemon().name("raftify-" + id).start(node::run);
    try {
      await(ready);
      return node;
    } catch (RaftifyException | InterruptedException e) {
      node.close();
      throw e;
    }
  }

  /** Proposes a command, and blocks until it is committed and this node has applied it. */
  public Applied propose(byte[] command, Duration timeout)
      throws RaftifyException, InterruptedException {
    return request(Library.PROPOSE, timeout, command);
  }

  /**
   * Performs a linearizable read. Waits until the local state includes every write that any node
   * acknowledged before this call, then runs {@code look} on the calling thread.
   */
  public <T> T read(Supplier<T> look, Duration timeout)
      throws RaftifyException, InterruptedException {
    request(Library.READ, timeout);
    return look.get();
  }

  /**
   * Takes a snapshot, unless nothing has changed since the last one. Returns the latest snapshot's
   * index, term, size and path as JSON.
   */
  public String snapshot(Duration timeout) throws RaftifyException, InterruptedException {
    return new String(request(Library.SNAPSHOT, timeout).result(), UTF_8);
  }

  /** Returns the node's role, term, leader, indexes and peers as JSON. */
  public String status() throws RaftifyException {
    try (Arena arena = Arena.ofConfined()) {
      MemorySegment out = arena.allocate(ADDRESS);
      use(Library.NODE_STATUS, node, out, NULL);
      String status = Library.text(out.get(ADDRESS, 0));
      Library.STRING_FREE.call(out.get(ADDRESS, 0));
      return status;
    }
  }

  /** Blocks until the node stops. Throws the error that stopped it, if there was one. */
  public void awaitEnd() throws RaftifyException, InterruptedException {
    RaftifyException reason = await(end);
    if (reason != null) throw reason;
  }

  /** Shuts down gracefully. All pending requests complete or fail before this returns. */
  @Override
  public void close() {
    synchronized (this) {
      if (!freed) Library.NODE_CLOSE.call(node, TIMEOUT_DEFAULT);
    }
    end.join();
  }

  private void open(
      long id, String address, Map<Long, String> members, Map<String, String> settings)
      throws RaftifyException {
    var config = (MemorySegment) Library.CONFIG_NEW.call();
    try (Arena arena = Arena.ofConfined()) {
      for (var setting : settings.entrySet()) {
        Library.CONFIG_SET.check(config, setting.getKey(), setting.getValue());
      }
      MemorySegment peers = arena.allocate(24L * members.size(), 8); // raftify_peer: no padding
      ByteBuffer to = peers.asByteBuffer().order(ByteOrder.nativeOrder());
      for (var member : members.entrySet()) {
        MemorySegment text = arena.allocateFrom(member.getValue());
        to.putLong(member.getKey()).putLong(text.address()).putLong(text.byteSize() - 1);
      }
      MemorySegment out = arena.allocate(ADDRESS);
      Library.RUNTIME_NEW.check(out);
      runtime = out.get(ADDRESS, 0);
      Library.QUEUE_NEW.check(WAKE_NONE, NULL, NULL, NULL, out);
      queue = out.get(ADDRESS, 0);
      // A NULL machine selects the pull form: state machine requests arrive as events, and the
      // library never calls back into the JVM.
      Library.NODE_START.check(
          runtime, queue, config, id, address, peers, (long) members.size(), 1, NULL, out);
      node = out.get(ADDRESS, 0);
    } catch (Throwable e) {
      free();
      throw e;
    } finally {
      Library.CONFIG_FREE.call(config);
    }
  }

  private void free() {
    synchronized (this) {
      freed = true;
    }
    Library.NODE_FREE.call(node);
    Library.QUEUE_FREE.call(queue);
    Library.RUNTIME_FREE.call(runtime);
  }

  /** Makes a non-blocking native call. The lock prevents the node from being freed during it. */
  private synchronized void use(Library function, Object... arguments) throws RaftifyException {
    if (freed) throw RaftifyException.closed(false);
    function.check(arguments);
  }

  private Applied request(Library function, Duration timeout, byte[]... command)
      throws RaftifyException, InterruptedException {
    long token = lastToken.incrementAndGet();
    var arguments = new ArrayList<Object>(List.of(node, token));
    arguments.addAll(List.of(command));
    arguments.add(Math.max(0, timeout.toMillis())); // negative timeouts have special meanings
    var answer = new CompletableFuture<Applied>();
    pending.put(token, answer); // register first: the completion can race with the call
    try {
      use(function, arguments.toArray());
    } catch (Throwable e) {
      pending.remove(token); // a rejected request gets no completion
      throw e;
    }
    return await(answer);
  }

  private static <T> T await(CompletableFuture<T> answer)
      throws RaftifyException, InterruptedException {
    try {
      return answer.get();
    } catch (ExecutionException e) {
      throw (RaftifyException) e.getCause().fillInStackTrace(); // use the caller's stack trace
    }
  }

  /** The event thread: drains the queue, calls the state machine, and frees the handles on exit. */
  private void run() {
    RaftifyException reason;
    try {
      reason = drain();
    } catch (Throwable e) { // e.g. `log` threw or memory ran out; the node needs this thread
      reason = RaftifyException.closed(true);
      reason.initCause(e);
    }
    free();
    var unanswered = reason != null ? reason : RaftifyException.closed(true);
    pending.values().forEach(answer -> answer.completeExceptionally(unanswered));
    end.complete(reason);
  }

  /** Dispatches events until the node stops. Returns the error, or null after a normal close. */
  private RaftifyException drain() {
    try (Arena arena = Arena.ofConfined()) {
      MemorySegment events = arena.allocate(EVENTS * Event.SIZE, 8);
      while (true) {
        Library.QUEUE_WAIT.call(queue, TIMEOUT_NONE);
        long count = (long) Library.QUEUE_DRAIN.call(queue, events, EVENTS);
        for (long i = 0; i < count; i++) {
          Event event = Event.read(events.asSlice(i * Event.SIZE, Event.SIZE));
          // After a failure the state may be inconsistent with the log, so skip further requests.
          if (machineFailure != null && event.isForMachine()) continue;
          switch (event.kind()) {
            case Event.COMPLETION -> complete(event);
            case Event.APPLY -> apply(event);
            case Event.SNAPSHOT -> snapshot(event);
            case Event.RESTORE -> restore(event);
            case Event.CLOSED -> {
              if (event.failure() != null) event.failure().initCause(machineFailure);
              return event.failure();
            }
            default -> log.accept(event.text());
          }
        }
      }
    }
  }

  private void complete(Event event) {
    CompletableFuture<Applied> answer = pending.remove(event.token());
    if (event.failure() == null) answer.complete(new Applied(event.index(), event.bytes()));
    else answer.completeExceptionally(event.failure());
  }

  private void apply(Event batch) {
    var outcomes = new ByteArrayOutputStream();
    ByteBuffer entries = batch.data().asByteBuffer().order(ByteOrder.nativeOrder());
    for (int i = 0; i < batch.count(); i++) { // read one raftify_entry per iteration
      long index = entries.getLong(), term = entries.getLong(), time = entries.getLong();
      long offset = entries.getLong();
      int length = entries.getInt(), wanted = entries.getInt();
      long token = entries.getLong();
      try {
        byte[] command = batch.data().asSlice(offset, length).toArray(JAVA_BYTE);
        byte[] result = machine.apply(command);
        if (wanted != 0) add(outcomes, index, 0, result == null ? new byte[0] : result);
      } catch (CommandException e) {
        add(outcomes, index, 1, String.valueOf(e.getMessage()).getBytes(UTF_8));
      } catch (Throwable e) {
        machineFailed(batch, index, e);
        return;
      }
    }
    reply(Library.APPLY_DONE_PACKED, node, batch.token(), outcomes.toByteArray());
  }

  /** Appends one outcome in the format that raftify_apply_done_packed expects. */
  private static void add(ByteArrayOutputStream outcomes, long index, int failed, byte[] data) {
    ByteBuffer head = ByteBuffer.allocate(16).order(ByteOrder.LITTLE_ENDIAN);
    outcomes.writeBytes(head.putLong(index).putInt(failed).putInt(data.length).array());
    outcomes.writeBytes(data);
  }

  private void snapshot(Event event) {
    String failure = "";
    try {
      Library.SNAPSHOT_CHUNK.check(node, event.token(), machine.snapshot());
    } catch (Throwable e) {
      failure = e.toString();
    }
    reply(Library.SNAPSHOT_DONE, node, event.token(), failure.isEmpty() ? 0 : 1, failure);
  }

  private void restore(Event event) {
    try (Arena arena = Arena.ofConfined()) {
      MemorySegment chunk = arena.allocate(1 << 20), size = arena.allocate(JAVA_LONG);
      var state = new ByteArrayOutputStream();
      do {
        long offset = state.size();
        Library.RESTORE_READ.check(node, event.token(), offset, chunk, chunk.byteSize(), size);
        state.writeBytes(chunk.asSlice(0, size.get(JAVA_LONG, 0)).toArray(JAVA_BYTE));
      } while (size.get(JAVA_LONG, 0) > 0);
      machine.restore(state.toByteArray());
    } catch (Throwable e) {
      machineFailed(event, event.index(), e);
      return;
    }
    reply(Library.RESTORE_DONE, node, event.token());
  }

  private void machineFailed(Event event, long index, Throwable failure) {
    machineFailure = failure; // becomes the cause of the exception that awaitEnd throws
    reply(Library.MACHINE_FAILED, node, event.token(), index, failure.toString());
  }

  /**
   * Responds to a state machine request. Errors are only logged: if the node is stopping, the
   * CLOSED event reports the reason.
   */
  private void reply(Library function, Object... arguments) {
    try {
      function.check(arguments);
    } catch (RaftifyException e) {
      log.accept(e.json());
    }
  }
}
