import static java.nio.charset.StandardCharsets.ISO_8859_1;

import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import raftify.StateMachine;

/**
 * The replicated state: a map. A command is the client's request line, `put KEY VALUE` or `del
 * KEY`. It is decoded as ISO 8859-1, so that every byte round-trips unchanged. The C, C++, Go, Java
 * and Node.js examples share this format, so you can mix them in one cluster.
 */
final class Store implements StateMachine {
  private static final Pattern COMMAND =
      Pattern.compile("put ([^ \0\n]+) ([^\0\n]*)|del ([^ \0\n]+)");

  /** Client threads read this concurrently with apply. A restore replaces the map atomically. */
  private volatile Map<String, String> pairs = new ConcurrentHashMap<>();

  static boolean isCommand(String line) {
    return COMMAND.matcher(line).matches();
  }

  String get(String key) {
    return pairs.get(key);
  }

  @Override
  public byte[] apply(byte[] command) throws CommandException {
    Matcher words = COMMAND.matcher(new String(command, ISO_8859_1));
    if (!words.matches()) throw new CommandException("malformed command");
    if (words.group(1) != null) pairs.put(words.group(1), words.group(2));
    else pairs.remove(words.group(3));
    return new byte[0];
  }

  /** A snapshot is a list of `put` commands. */
  @Override
  public byte[] snapshot() {
    return pairs.entrySet().stream()
        .map(pair -> "put " + pair.getKey() + " " + pair.getValue() + "\n")
        .collect(Collectors.joining())
        .getBytes(ISO_8859_1);
  }

  @Override
  public void restore(byte[] state) {
    var restored = new ConcurrentHashMap<String, String>();
    Matcher words = COMMAND.matcher(new String(state, ISO_8859_1));
    while (words.find()) restored.put(words.group(1), words.group(2));
    pairs = restored;
  }
}
