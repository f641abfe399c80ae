package raftify;

/**
 * The application's replicated state. The node calls these methods from a single thread, in log
 * order, while other threads may read the state. They must not make blocking calls on their own
 * node, which would deadlock.
 */
public interface StateMachine {
  /**
   * Applies a committed command and returns its result for the proposer; null means an empty
   * result. It must be deterministic: it may depend only on the command and the current state.
   *
   * @throws CommandException to reject the command, which must also be deterministic. Any other
   *     exception stops this node.
   */
  byte[] apply(byte[] command) throws CommandException;

  /** Serializes the whole state. If this throws, the node keeps running and retries later. */
  byte[] snapshot();

  /** Replaces the whole state with the output of {@link #snapshot}. An exception stops the node. */
  void restore(byte[] state);

  /** Thrown by apply to reject a command. The proposer gets an error with this message. */
  final class CommandException extends Exception {
    private static final long serialVersionUID = 1;

    public CommandException(String message) {
      super(message);
    }
  }
}
