package raftify;

import static java.lang.foreign.ValueLayout.JAVA_BYTE;
import static java.nio.charset.StandardCharsets.UTF_8;

import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;

/** A raftify_event. `data` is borrowed until the next drain. `failure` is null on success. */
record Event(
    long token, long index, MemorySegment data, int kind, int count, RaftifyException failure) {
  static final int SIZE = 64;
  static final int COMPLETION = 1, APPLY = 2, SNAPSHOT = 3, RESTORE = 4, CLOSED = 7;

  /** Reads the fields sequentially, which works because the struct has no padding. */
  @SuppressWarnings("restricted") // the library guarantees a valid pointer and length
  static Event read(MemorySegment event) {
    ByteBuffer from = event.asByteBuffer().order(ByteOrder.nativeOrder());
    long token = from.getLong(), index = from.getLong(), term = from.getLong();
    MemorySegment data = MemorySegment.ofAddress(from.getLong()).reinterpret(from.getLong());
    long source = from.getLong();
    int kind = from.getInt(), status = from.getInt(), count = from.getInt();
    RaftifyException failure =
        status == 0 ? null : RaftifyException.take((MemorySegment) Library.EVENT_ERROR.call(event));
    return new Event(token, index, data, kind, count, failure);
  }

  boolean isForMachine() {
    return kind == APPLY || kind == SNAPSHOT || kind == RESTORE;
  }

  byte[] bytes() {
    return data.toArray(JAVA_BYTE);
  }

  String text() {
    return new String(bytes(), UTF_8);
  }
}
