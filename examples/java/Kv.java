import static java.nio.charset.StandardCharsets.ISO_8859_1;
import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.time.Duration;
import java.util.Arrays;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import raftify.Node;
import raftify.RaftifyException;

/**
 * A replicated key-value store with a line-based TCP protocol. Each process is one node.
 *
 * <pre>
 * put KEY VALUE  ->  ok INDEX
 * get KEY        ->  value VALUE | none    (linearizable: sees every acknowledged write)
 * del KEY        ->  ok INDEX
 * status         ->  one line of JSON
 *                or  error NAME JSON
 * </pre>
 *
 * Each connection has a virtual thread that reads a request, blocks until the node completes it,
 * and writes the response.
 */
public final class Kv {
  private static final int MAX_CLIENTS = 256, MAX_LINE = 65536;
  private static final long MAX_ID = 0xffff_ffffL;
  private static final Duration TIMEOUT = Duration.ofSeconds(5);

  private final Store store = new Store();
  private final Map<Long, String> members = new TreeMap<>();
  private final long id;
  private final String directory;
  private final int port;

  private final Semaphore clients = new Semaphore(MAX_CLIENTS);

  /** Each in-flight request holds a permit. Fair, so that shutdown can acquire them all. */
  private final Semaphore answers = new Semaphore(MAX_CLIENTS, true);

  private Kv(String[] args) {
    if (args.length < 4) {
      throw new IllegalArgumentException(
          "use: Kv ID DIRECTORY PORT ID=HOST:PORT [ID=HOST:PORT ...]");
    }
    id = number(args[0], MAX_ID);
    directory = args[1];
    port = (int) number(args[2], 65535);
    for (String member : Arrays.asList(args).subList(3, args.length)) {
      String[] words = member.split("=", 2);
      if (words.length < 2) throw new IllegalArgumentException(member + " is not ID=HOST:PORT");
      if (members.put(number(words[0], MAX_ID), words[1]) != null) {
        throw new IllegalArgumentException("the cluster has two addresses for node " + words[0]);
      }
    }
    if (!members.containsKey(id)) {
      throw new IllegalArgumentException("the cluster has no address for node " + id);
    }
  }

  private static long number(String text, long most) {
    if (text.matches("[0-9]{1,10}")) {
      long number = Long.parseLong(text);
      if (number >= 1 && number <= most) return number;
    }
    throw new IllegalArgumentException(text + " is not a number from 1 to " + most);
  }

  public static void main(String[] args) throws InterruptedException {
    Kv kv;
    try {
      kv = new Kv(args);
    } catch (IllegalArgumentException e) {
      System.err.println(e.getMessage());
      System.exit(2);
      return;
    }
    Thread main = Thread.currentThread();
    Runtime.getRuntime().addShutdownHook(new Thread(() -> stop(main)));
    int status = kv.run();
    // All requests have completed. Allow one second for their responses to be written.
    kv.answers.tryAcquire(MAX_CLIENTS, 1, TimeUnit.SECONDS);
    // exit() would deadlock with the shutdown hook, and only halt() can exit with 0 after a signal.
    Runtime.getRuntime().halt(status);
  }

  /** The shutdown hook for SIGTERM and SIGINT. Interrupts `main`, which closes the node. */
  private static void stop(Thread main) {
    main.interrupt();
    try {
      main.join();
    } catch (InterruptedException e) {
      throw new AssertionError("nobody interrupts a hook", e);
    }
  }

  /** Serves clients until the node stops, and returns the exit code. */
  private int run() {
    String address = members.get(id);
    var settings = Map.of("log_dir", directory, "log_level", "warning");
    try (var listener = new ServerSocket(port, 50, InetAddress.getLoopbackAddress());
        var node = Node.start(id, address, members, settings, store, System.err::println)) {
      Thread.startVirtualThread(() -> welcome(listener, node));
      System.out.println("ready {\"addr\":\"" + address + "\"}");
      node.awaitEnd();
    } catch (InterruptedException _) {
      return 0; // interrupted by the shutdown hook; the node has shut down gracefully
    } catch (RaftifyException e) {
      System.err.println("the node has ended: " + e.name() + ": " + e.getMessage());
      if (e.getCause() != null) e.getCause().printStackTrace();
    } catch (IOException e) {
      System.err.println("port " + port + ": " + e.getMessage() + "; take another for clients");
    } catch (UnsatisfiedLinkError e) {
      System.err.println(e.getMessage());
    }
    return 1;
  }

  private void welcome(ServerSocket listener, Node node) {
    while (!listener.isClosed()) {
      try {
        Socket client = listener.accept();
        if (clients.tryAcquire()) Thread.startVirtualThread(() -> serve(client, node));
        else client.close();
      } catch (IOException _) { // the listener is closed, or file descriptors have run out
        LockSupport.parkNanos(100_000_000);
      }
    }
  }

  /** Serves requests sequentially. The blocking write applies backpressure to a slow client. */
  private void serve(Socket client, Node node) {
    try (client) {
      var in = new BufferedInputStream(client.getInputStream());
      for (String line = readLine(in); line != null; line = readLine(in)) {
        answers.acquire();
        try {
          client.getOutputStream().write((answer(line, node) + "\n").getBytes(ISO_8859_1));
        } finally {
          answers.release();
        }
      }
    } catch (IOException | InterruptedException _) {
      // The client disconnected. That does not cancel a submitted request.
    } finally {
      clients.release();
    }
  }

  /** Returns the next line, or null at the end of the stream or if the line exceeds MAX_LINE. */
  private static String readLine(InputStream in) throws IOException {
    var line = new StringBuilder();
    for (int next = in.read(); next != '\n'; next = in.read()) {
      if (next < 0 || line.length() == MAX_LINE) return null;
      line.append((char) next); // ISO 8859-1
    }
    int last = line.length() - 1;
    return last >= 0 && line.charAt(last) == '\r' ? line.substring(0, last) : line.toString();
  }

  private String answer(String line, Node node) throws InterruptedException {
    try {
      if (Store.isCommand(line)) {
        return "ok " + node.propose(line.getBytes(ISO_8859_1), TIMEOUT).index();
      }
      if (line.matches("get [^ \0]+")) {
        String value = node.read(() -> store.get(line.substring(4)), TIMEOUT);
        return value == null ? "none" : "value " + value;
      }
      if (line.equals("status")) return bytewise(node.status());
      return "error use: put KEY VALUE, get KEY, del KEY, status";
    } catch (RaftifyException e) {
      return "error " + e.name() + " " + bytewise(e.json());
    }
  }

  /** Encodes text as UTF-8 with one character per byte, for writing as ISO 8859-1. */
  private static String bytewise(String text) {
    return new String(text.getBytes(UTF_8), ISO_8859_1);
  }
}
