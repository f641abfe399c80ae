package raftify;

import java.lang.foreign.MemorySegment;

/** A failure that the library reports. The message says what happened, why, and what to do. */
public final class RaftifyException extends Exception {
  private static final long serialVersionUID = 1;

  /**
   * Whether the command was committed. NO is final. With UNKNOWN, a retry could apply the command
   * twice, so retry only if it is idempotent.
   */
  public enum Committed {
    YES,
    NO,
    UNKNOWN
  }

  private final int code;
  private final String name;
  private final Committed committed;
  private final boolean retryable;
  private final String json;

  private RaftifyException(
      int code, String name, String message, Committed committed, boolean retryable, String json) {
    super(message);
    this.code = code;
    this.name = name;
    this.committed = committed;
    this.retryable = retryable;
    this.json = json;
  }

  /** Converts a raftify_error to an exception. Takes ownership of the error and frees it. */
  static RaftifyException take(MemorySegment error) {
    int code = (int) Library.ERROR_CODE.call(error);
    var committed =
        switch ((int) Library.ERROR_COMMITTED.call(error)) {
          case 1 -> Committed.YES;
          case 0 -> Committed.NO;
          default -> Committed.UNKNOWN;
        };
    var taken =
        new RaftifyException(
            code,
            Library.text(Library.STATUS_NAME.call(code)),
            Library.text(Library.ERROR_MESSAGE.call(error)),
            committed,
            (int) Library.ERROR_RETRYABLE.call(error) == 1,
            Library.text(Library.ERROR_JSON.call(error)));
    Library.ERROR_FREE.call(error);
    return taken;
  }

  /** Creates a Closed error. If the request was already submitted, its outcome is unknown. */
  static RaftifyException closed(boolean submitted) {
    String json =
        """
        {"code":-24,"committed":%s,"message":"the node is closed","name":"Closed","retryable":%s}\
        """;
    return new RaftifyException(
        -24,
        "Closed",
        "the node is closed",
        submitted ? Committed.UNKNOWN : Committed.NO,
        !submitted,
        json.formatted(submitted ? null : false, !submitted));
  }

  /** One of the RAFTIFY_ERR_* codes in raftify.h. */
  public int code() {
    return code;
  }

  /** The name of the code, such as "Timeout". */
  public String name() {
    return name;
  }

  public Committed committed() {
    return committed;
  }

  /** Whether a retry is safe and may succeed: the request was definitely not executed. */
  public boolean retryable() {
    return retryable;
  }

  /** All fields of the error, as JSON. See raftify_error_json for the keys. */
  public String json() {
    return json;
  }
}
