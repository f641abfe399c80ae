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

// StateMachine is the program's state. Every node applies the same commands in the same order, so what Apply does may follow
// from nothing but the command and the state: not from the clock, randomness or the order of a map.
//
// One goroutine calls the three methods, one at a time; whoever else looks at the state needs a lock. A panic in Apply or
// Restore says that this machine has failed, not the command: its node stops, and Close tells the panic.
type StateMachine interface {
	// Apply returns what Propose is to return. An error is the command's failure, on every node alike. The command is part of
	// a larger buffer: copy what is kept.
	Apply(command []byte) ([]byte, error)
	// Snapshot writes out the state. After an error, the node keeps running and retries later.
	Snapshot(w io.Writer) error
	// Restore replaces the state by one that Snapshot wrote. An error stops the node.
	Restore(r io.Reader) error
}

const chunk = 256 << 10

// request is what the node wants of its machine: a record of the pull form.
type request struct {
	kind  C.int32_t
	token C.uint64_t
	index C.uint64_t // where the machine stands afterwards; while it applies, the entry at hand
	count C.uint32_t
	data  []byte
}

// serve carries out a request and answers it; false: the machine has failed. An answer is refused only when the node has closed
// meanwhile.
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

// carryOut calls the machine; a panic becomes an error.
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
