// Package raftify calls a Raft cluster from a Go program (Client), or embeds one of its nodes (Node). It is a thin cgo wrapper
// around raftify.h that you can copy and adapt.
//
// The build finds the library with pkg-config. Set PKG_CONFIG_PATH if it is installed under a non-standard prefix. With the build
// tag nopkgconfig, it uses only CGO_CFLAGS and CGO_LDFLAGS, whose values "raftify_cli build-flags" prints.
package raftify

/*
#cgo !nopkgconfig pkg-config: raftify
#include <stdlib.h>
#include <raftify.h>
*/
import "C"

import (
	"context"
	"runtime/cgo"
	"sync"
	"unsafe"
)

// Config configures a node.
type Config struct {
	ID   uint64
	Addr string // host:port that the other members dial
	// Peers are the initial members, including this node. They are used only if the data directory is empty. With nil, node 1
	// bootstraps a single-node cluster, and any other node waits until a member adds it.
	Peers map[uint64]string
	// Settings maps setting names to values. See raftify_config_set in raftify.h.
	Settings map[string]string
	// Log is an optional callback for notices and log records, each a JSON object. Keep it fast: no request completes while it runs.
	Log func(line string)
}

// Node is one member of a cluster. It is safe for concurrent use. Do not call it from the state machine, which could deadlock.
//
// A context's deadline becomes the request's deadline (the default is the request_timeout setting). If it passes,
// the Error reports the outcome. Cancelling a context only stops the wait: the request continues.
type Node struct {
	machine StateMachine
	log     func(line string)
	runtime *C.raftify_runtime
	queue   *C.raftify_queue
	node    *C.raftify_node // nil once freed
	using   sync.RWMutex    // read-locked by calls that use node, locked to free it
	ready   chan struct{}
	done    chan struct{}
	err     error // the error that stopped the node; set before done is closed
}

// Start opens the data directory, and returns once the node has restored its snapshot and is listening. It does not wait for other
// members. Cancelling ctx during startup closes the node; after Start returns, it has no effect.
func Start(ctx context.Context, config Config, machine StateMachine) (*Node, error) {
	if err := checkABI(); err != nil {
		return nil, err
	}
	n := &Node{machine: machine, log: config.Log, ready: make(chan struct{}), done: make(chan struct{})}
	if err := n.open(config); err != nil {
		n.free()
		return nil, err
	}
	go n.run()
	select {
	case <-n.ready:
		return n, nil
	case <-n.done:
		return nil, n.err
	case <-ctx.Done():
		n.Close()
		return nil, ctx.Err()
	}
}

func (n *Node) open(config Config) error {
	var failure *C.raftify_error
	settings := C.raftify_config_new()
	defer C.raftify_config_free(settings)
	if err := configure(settings, config.Settings); err != nil {
		return err
	}
	var peers []C.raftify_peer
	for id, addr := range config.Peers {
		text := C.CString(addr) // cgo forbids passing Go memory that contains unpinned Go pointers
		defer C.free(unsafe.Pointer(text))
		peers = append(peers, C.raftify_peer{id: C.uint64_t(id), addr: text, addr_len: C.size_t(len(addr))})
	}
	var given C.int32_t
	if config.Peers != nil {
		given = 1
	}
	status := C.raftify_runtime_new(&n.runtime, &failure)
	if status == C.RAFTIFY_OK {
		status = C.raftify_queue_new(C.RAFTIFY_WAKE_NONE, nil, nil, nil, &n.queue, &failure)
	}
	if status == C.RAFTIFY_OK {
		status = C.raftify_node_start(n.runtime, n.queue, settings, C.uint64_t(config.ID), chars(config.Addr), C.size_t(len(config.Addr)),
			unsafe.SliceData(peers), C.size_t(len(peers)), given, nil, &n.node, &failure)
	}
	return check(status, failure)
}

// Propose replicates a command, and blocks until it is committed and applied on this node. It returns the result of Apply and the
// command's log index.
func (n *Node) Propose(ctx context.Context, command []byte) (result []byte, index uint64, err error) {
	a := n.request(ctx, func(token C.uint64_t, timeout C.int64_t, failure **C.raftify_error) C.raftify_status {
		return C.raftify_propose(n.node, token, octets(command), C.size_t(len(command)), timeout, failure)
	})
	return a.data, a.index, a.err
}

// Read prepares a linearizable read. It blocks until the local state machine includes every write that any node acknowledged before
// the call. Then read the state machine directly.
func (n *Node) Read(ctx context.Context) error {
	return n.request(ctx, func(token C.uint64_t, timeout C.int64_t, failure **C.raftify_error) C.raftify_status {
		return C.raftify_read(n.node, token, timeout, failure)
	}).err
}

// Snapshot takes a snapshot now, unless nothing has changed since the last one.
func (n *Node) Snapshot(ctx context.Context) error {
	return n.request(ctx, func(token C.uint64_t, timeout C.int64_t, failure **C.raftify_error) C.raftify_status {
		return C.raftify_snapshot(n.node, token, timeout, failure)
	}).err
}

// Status returns the node's role, term, leader, indexes and peers as JSON. See raftify_node_status for the keys.
func (n *Node) Status() (string, error) {
	var text *C.char
	err := n.use(func(failure **C.raftify_error) C.raftify_status {
		return C.raftify_node_status(n.node, &text, nil, failure)
	})
	defer C.raftify_string_free(text)
	return C.GoString(text), err
}

// Done is closed when the node has stopped, whether through Close or on its own.
func (n *Node) Done() <-chan struct{} { return n.done }

// Close shuts the node down gracefully. Pending requests complete or fail. It returns the error that stopped the node, if any.
func (n *Node) Close() error {
	n.use(func(**C.raftify_error) C.raftify_status {
		return C.raftify_node_close(n.node, C.RAFTIFY_TIMEOUT_DEFAULT)
	})
	<-n.done
	return n.err
}

// request submits an asynchronous request and waits for its completion.
func (n *Node) request(ctx context.Context, submit submitFunc) answer {
	if err := ctx.Err(); err != nil {
		return answer{err: err}
	}
	timeout := timeoutOf(ctx)
	answers := make(chan answer, 1) // buffered, in case the caller has stopped waiting
	token := cgo.NewHandle(answers)
	err := n.use(func(failure **C.raftify_error) C.raftify_status { return submit(C.uint64_t(token), timeout, failure) })
	if err != nil {
		token.Delete() // a rejected request gets no completion
		return answer{err: err}
	}
	select {
	case a := <-answers:
		return a
	case <-ctx.Done():
		if ctx.Err() == context.DeadlineExceeded {
			return <-answers // the library has the same deadline, and its error says whether the command was committed
		}
		return answer{err: ctx.Err()}
	}
}

// use calls the library while holding a lock that prevents the node from being freed.
func (n *Node) use(call func(failure **C.raftify_error) C.raftify_status) error {
	n.using.RLock()
	defer n.using.RUnlock()
	if n.node == nil {
		return notSent(C.RAFTIFY_ERR_CLOSED, "the node is closed")
	}
	var failure *C.raftify_error
	status := call(&failure)
	return check(status, failure)
}

// run dispatches the library's events until the node stops.
func (n *Node) run() {
	// Run the state machine on its own goroutine, so that requests can still time out while it is busy.
	requests, served := make(chan request, 16), make(chan struct{})
	go func() {
		defer close(served)
		works := true
		for r := range requests {
			works = works && n.serve(r) // after a failure, skip later requests: they depend on unapplied commands
		}
	}()
	const room = 256
	events := (*[room]C.raftify_event)(C.malloc(room * C.sizeof_raftify_event))
	defer C.free(unsafe.Pointer(events))
	for ended := false; !ended; {
		C.raftify_queue_wait(n.queue, -1)
		for _, e := range events[:C.raftify_queue_drain(n.queue, &events[0], room)] {
			data, err := payload(e)
			switch e.kind {
			case C.RAFTIFY_EVENT_COMPLETION:
				if e.token == 0 {
					close(n.ready)
					continue
				}
				complete(e.token, answer{data, uint64(e.index), err})
			case C.RAFTIFY_EVENT_APPLY, C.RAFTIFY_EVENT_SNAPSHOT, C.RAFTIFY_EVENT_RESTORE:
				requests <- request{e.kind, e.token, e.index, e.count, data}
			case C.RAFTIFY_EVENT_NOTICE, C.RAFTIFY_EVENT_LOG:
				if n.log != nil {
					n.log(string(data))
				}
			case C.RAFTIFY_EVENT_CLOSED:
				n.err, ended = err, true
			}
		}
	}
	close(requests)
	<-served
	n.free()
	close(n.done)
}

func (n *Node) free() {
	n.using.Lock()
	defer n.using.Unlock()
	C.raftify_node_free(n.node)
	C.raftify_queue_free(n.queue)
	C.raftify_runtime_free(n.runtime)
	n.node = nil
}
