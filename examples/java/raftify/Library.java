package raftify;

import static java.lang.foreign.ValueLayout.ADDRESS;
import static java.lang.foreign.ValueLayout.JAVA_BYTE;
import static java.lang.foreign.ValueLayout.JAVA_INT;
import static java.lang.foreign.ValueLayout.JAVA_LONG;
import static java.nio.charset.StandardCharsets.UTF_8;

import java.lang.foreign.Arena;
import java.lang.foreign.FunctionDescriptor;
import java.lang.foreign.Linker;
import java.lang.foreign.MemoryLayout;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.SymbolLookup;
import java.lang.invoke.MethodHandle;
import java.lang.invoke.MethodType;
import java.util.ArrayList;
import java.util.List;
import java.util.Locale;

/**
 * The raftify.h functions that this binding uses. Each constant lists the return type (null for
 * void), then the parameter types. size_t is mapped to long, which assumes a 64-bit platform.
 */
@SuppressWarnings("restricted") // this class needs native access
enum Library {
  ABI_VERSION(JAVA_INT),
  EVENT_ERROR(ADDRESS, ADDRESS),
  ERROR_CODE(JAVA_INT, ADDRESS),
  STATUS_NAME(ADDRESS, JAVA_INT),
  ERROR_MESSAGE(ADDRESS, ADDRESS),
  ERROR_COMMITTED(JAVA_INT, ADDRESS),
  ERROR_RETRYABLE(JAVA_INT, ADDRESS),
  ERROR_JSON(ADDRESS, ADDRESS),
  ERROR_FREE(null, ADDRESS),
  STRING_FREE(null, ADDRESS),

  CONFIG_NEW(ADDRESS),
  CONFIG_SET(JAVA_INT, ADDRESS, ADDRESS, JAVA_LONG, ADDRESS, JAVA_LONG, ADDRESS),
  CONFIG_FREE(null, ADDRESS),
  RUNTIME_NEW(JAVA_INT, ADDRESS, ADDRESS),
  RUNTIME_FREE(JAVA_INT, ADDRESS),
  QUEUE_NEW(JAVA_INT, JAVA_INT, ADDRESS, ADDRESS, ADDRESS, ADDRESS, ADDRESS),
  QUEUE_WAIT(JAVA_INT, ADDRESS, JAVA_LONG),
  QUEUE_DRAIN(JAVA_LONG, ADDRESS, ADDRESS, JAVA_LONG),
  QUEUE_FREE(JAVA_INT, ADDRESS),

  NODE_START(
      JAVA_INT, ADDRESS, ADDRESS, ADDRESS, JAVA_LONG, ADDRESS, JAVA_LONG, ADDRESS, JAVA_LONG,
      JAVA_INT, ADDRESS, ADDRESS, ADDRESS),
  NODE_STATUS(JAVA_INT, ADDRESS, ADDRESS, ADDRESS, ADDRESS),
  NODE_CLOSE(JAVA_INT, ADDRESS, JAVA_LONG),
  NODE_FREE(JAVA_INT, ADDRESS),
  PROPOSE(JAVA_INT, ADDRESS, JAVA_LONG, ADDRESS, JAVA_LONG, JAVA_LONG, ADDRESS),
  READ(JAVA_INT, ADDRESS, JAVA_LONG, JAVA_LONG, ADDRESS),
  SNAPSHOT(JAVA_INT, ADDRESS, JAVA_LONG, JAVA_LONG, ADDRESS),

  APPLY_DONE_PACKED(JAVA_INT, ADDRESS, JAVA_LONG, ADDRESS, JAVA_LONG, ADDRESS),
  SNAPSHOT_CHUNK(JAVA_INT, ADDRESS, JAVA_LONG, ADDRESS, JAVA_LONG, ADDRESS),
  SNAPSHOT_DONE(JAVA_INT, ADDRESS, JAVA_LONG, JAVA_INT, ADDRESS, JAVA_LONG, ADDRESS),
  RESTORE_READ(JAVA_INT, ADDRESS, JAVA_LONG, JAVA_LONG, ADDRESS, JAVA_LONG, ADDRESS, ADDRESS),
  RESTORE_DONE(JAVA_INT, ADDRESS, JAVA_LONG, ADDRESS),
  MACHINE_FAILED(JAVA_INT, ADDRESS, JAVA_LONG, JAVA_LONG, ADDRESS, JAVA_LONG, ADDRESS);

  private static final int ABI = 1;

  static {
    int abi = (int) ABI_VERSION.call();
    if (abi != ABI) {
      throw new UnsatisfiedLinkError("the library has ABI " + abi + ", the binding is for " + ABI);
    }
  }

  private final MethodHandle function;

  Library(MemoryLayout result, MemoryLayout... parameters) {
    String name = "raftify_" + name().toLowerCase(Locale.ROOT);
    MemorySegment symbol =
        Loaded.SYMBOLS
            .find(name)
            .orElseThrow(() -> new UnsatisfiedLinkError("the library has no " + name));
    var type =
        result == null
            ? FunctionDescriptor.ofVoid(parameters)
            : FunctionDescriptor.of(result, parameters);
    function =
        Linker.nativeLinker()
            .downcallHandle(symbol, type)
            .asSpreader(Object[].class, parameters.length)
            .asType(MethodType.methodType(Object.class, Object[].class));
  }

  /** Calls the function and returns its result. */
  Object call(Object... arguments) {
    try {
      return function.invokeExact(arguments);
    } catch (RuntimeException | Error e) {
      throw e;
    } catch (Throwable e) {
      throw new AssertionError("C throws nothing", e);
    }
  }

  /**
   * Calls a function that returns a status and whose last parameter is `raftify_error **`, and
   * throws on failure. Each String or byte[] is passed as a pointer and a length. That memory is
   * freed after the call, which is safe because the library copies its inputs.
   */
  void check(Object... arguments) throws RaftifyException {
    try (Arena arena = Arena.ofConfined()) {
      var all = new ArrayList<Object>();
      for (Object argument : arguments) {
        if (argument instanceof String text) argument = text.getBytes(UTF_8);
        if (argument instanceof byte[] bytes) {
          all.addAll(List.of(arena.allocateFrom(JAVA_BYTE, bytes), (long) bytes.length));
        } else {
          all.add(argument);
        }
      }
      MemorySegment out = arena.allocate(ADDRESS);
      all.add(out);
      if ((int) call(all.toArray()) == 0) return;
      throw RaftifyException.take(out.get(ADDRESS, 0));
    }
  }

  static String text(Object endsWithNul) {
    return ((MemorySegment) endsWithNul).reinterpret(Long.MAX_VALUE).getString(0);
  }

  /** A holder class, so that the library is loaded before the enum constants look up symbols. */
  private static final class Loaded {
    static final SymbolLookup SYMBOLS = load();

    /** Loads RAFTIFY_LIBRARY if it is set, and otherwise searches the system's library path. */
    private static SymbolLookup load() {
      String library = System.getenv("RAFTIFY_LIBRARY");
      if (library == null) {
        library = System.mapLibraryName("raftify_capi");
        library = library.endsWith(".so") ? library + "." + ABI : library;
      }
      try {
        return SymbolLookup.libraryLookup(library, Arena.global());
      } catch (IllegalArgumentException e) {
        throw new UnsatisfiedLinkError(
            e.getMessage() + "; install it, or say in RAFTIFY_LIBRARY where it is");
      }
    }
  }
}
