package raftify

// #include <raftify.h>
import "C"

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"
	"runtime/debug"
	"unsafe"
)

// StateMachine is the application's replicated state. Every node applies the same commands in the same order, so Apply must be
// deterministic: it may depend only on the command and the state, not on the clock, randomness or map iteration order.
//
// A single goroutine calls all three methods. Use a lock if other goroutines read the state. A panic in Apply or Restore stops the
// node, and Close returns it as an error.
type StateMachine interface {
	// Apply applies a committed command and returns the result for Propose. An error rejects the command, and must be deterministic
	// too. The command is a slice of a larger buffer, so copy any bytes that you retain.
	Apply(command []byte) ([]byte, error)
	// Snapshot writes out the state. After an error, the node keeps running and retries later.
	Snapshot(w io.Writer) error
	// Restore replaces the state with one that Snapshot wrote. An error stops the node.
	Restore(r io.Reader) error
}

const chunk = 256 << 10

// request is an APPLY, SNAPSHOT or RESTORE event for the state machine (the "pull form" in raftify.h).
type request struct {
	kind  C.int32_t
	token C.uint64_t
	index C.uint64_t // the log index after this request; during Apply, the index of the current entry
	count C.uint32_t
	data  []byte
}

// serve executes a request and reports the outcome to the library. It returns false if the state machine has failed. It ignores the
// library's status, which is an error if the node has closed or a snapshot could not be written.
func (n *Node) serve(r request) bool {
	outcomes, err := n.carryOut(&r)
	var failed C.int32_t
	var reason string
	if err != nil {
		failed, reason = 1, err.Error()
	}
	switch {
	case r.kind == C.RAFTIFY_EVENT_SNAPSHOT:
		C.raftify_snapshot_done(n.node, r.token, failed, chars(reason), C.size_t(len(reason)), nil)
	case err != nil:
		C.raftify_machine_failed(n.node, r.token, r.index, chars(reason), C.size_t(len(reason)), nil)
		return false
	case r.kind == C.RAFTIFY_EVENT_RESTORE:
		C.raftify_restore_done(n.node, r.token, nil)
	default:
		C.raftify_apply_done_packed(n.node, r.token, octets(outcomes), C.size_t(len(outcomes)), nil)
	}
	return true
}

// carryOut calls the state machine, and converts a panic to an error.
func (n *Node) carryOut(r *request) (outcomes []byte, err error) {
	defer func() {
		if reason := recover(); reason != nil {
			err = fmt.Errorf("panic: %v\n%s", reason, debug.Stack())
		}
	}()
	switch r.kind {
	case C.RAFTIFY_EVENT_SNAPSHOT:
		w := bufio.NewWriterSize(snapshotWriter{n, r.token}, chunk)
		if err := n.machine.Snapshot(w); err != nil {
			return nil, err
		}
		return nil, w.Flush()
	case C.RAFTIFY_EVENT_RESTORE:
		return nil, n.machine.Restore(bufio.NewReaderSize(&snapshotReader{n, r.token, 0}, chunk))
	}
	for _, e := range unsafe.Slice((*C.raftify_entry)(unsafe.Pointer(unsafe.SliceData(r.data))), r.count) {
		r.index = e.index
		end := e.offset + C.uint64_t(e.len)
		result, err := n.machine.Apply(r.data[e.offset:end:end])
		var failed uint32
		if err != nil {
			failed, result = 1, []byte(err.Error())
		}
		if failed != 0 || e.wanted != 0 {
			outcomes = binary.LittleEndian.AppendUint64(outcomes, uint64(e.index))
			outcomes = binary.LittleEndian.AppendUint32(outcomes, failed)
			outcomes = binary.LittleEndian.AppendUint32(outcomes, uint32(len(result)))
			outcomes = append(outcomes, result...)
		}
	}
	return outcomes, nil
}

type snapshotWriter struct {
	n     *Node
	token C.uint64_t
}

func (w snapshotWriter) Write(p []byte) (int, error) {
	var failure *C.raftify_error
	status := C.raftify_snapshot_chunk(w.n.node, w.token, octets(p), C.size_t(len(p)), &failure)
	if err := check(status, failure); err != nil {
		return 0, err
	}
	return len(p), nil
}

type snapshotReader struct {
	n      *Node
	token  C.uint64_t
	offset C.uint64_t
}

func (r *snapshotReader) Read(p []byte) (int, error) {
	var got C.size_t
	var failure *C.raftify_error
	status := C.raftify_restore_read(r.n.node, r.token, r.offset, octets(p), C.size_t(len(p)), &got, &failure)
	if err := check(status, failure); err != nil {
		return 0, err
	}
	if got == 0 {
		return 0, io.EOF
	}
	r.offset += C.uint64_t(got)
	return int(got), nil
}
