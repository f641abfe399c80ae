package raftify

// #include <stdlib.h>
// #include <raftify.h>
import "C"

import (
	"sync"
	"unsafe"
)

// dispatcher completes the calls of all clients. While any client is open, it has two threads: the
// library's network thread, and one that waits for the queue.
type dispatcher struct {
	mu      sync.Mutex
	users   int
	runtime *C.raftify_runtime
	queue   *C.raftify_queue
	stopped chan struct{}
}

var shared dispatcher

// acquire keeps the runtime and the queue valid until release.
func (d *dispatcher) acquire() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.users == 0 {
		if err := d.start(); err != nil {
			return err
		}
	}
	d.users++
	return nil
}

// release requires that the caller has freed its client, and received all of its answers.
func (d *dispatcher) release() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.users--
	if d.users == 0 {
		C.raftify_queue_free(d.queue) // ends the wait in run
		<-d.stopped
		C.raftify_runtime_free(d.runtime)
	}
}

func (d *dispatcher) start() error {
	var failure *C.raftify_error
	status := C.raftify_runtime_new(&d.runtime, &failure)
	if err := check(status, failure); err != nil {
		return err
	}

	status = C.raftify_queue_new(C.RAFTIFY_WAKE_NONE, nil, nil, nil, &d.queue, &failure)
	if err := check(status, failure); err != nil {
		C.raftify_runtime_free(d.runtime)
		return err
	}

	d.stopped = make(chan struct{})
	go d.run()
	return nil
}

func (d *dispatcher) run() {
	defer close(d.stopped)
	const capacity = 256
	events := (*[capacity]C.raftify_event)(C.malloc(capacity * C.sizeof_raftify_event))
	defer C.free(unsafe.Pointer(events))

	for C.raftify_queue_wait(d.queue, -1) == C.RAFTIFY_OK {
		for _, e := range events[:C.raftify_queue_drain(d.queue, &events[0], capacity)] {
			if e.kind == C.RAFTIFY_EVENT_COMPLETION {
				data, err := payload(e)
				complete(e.token, answer{data, uint64(e.index), err})
			}
		}
	}
}
