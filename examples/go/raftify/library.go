package raftify

// #include <raftify.h>
import "C"

import (
	"context"
	"fmt"
	"runtime/cgo"
	"time"
	"unsafe"
)

// submitFunc passes a request to the library. Its token is the cgo.Handle of a buffered chan answer.
type submitFunc func(token C.uint64_t, timeout C.int64_t, failure **C.raftify_error) C.raftify_status

type answer struct {
	data  []byte
	index uint64
	err   error
}

// complete passes the answer to the request with this token.
func complete(token C.uint64_t, a answer) {
	handle := cgo.Handle(token)
	handle.Value().(chan answer) <- a
	handle.Delete()
}

// payload returns an event's error, or a copy of its data, which is only valid until the next drain.
func payload(e C.raftify_event) ([]byte, error) {
	data := make([]byte, e.len)
	copy(data, unsafe.Slice((*byte)(e.data), e.len))
	if e.status != C.RAFTIFY_OK {
		return nil, newError(string(data))
	}
	return data, nil
}

// timeoutOf rounds up to milliseconds, so that the library's deadline is not before the context's.
func timeoutOf(ctx context.Context) C.int64_t {
	deadline, ok := ctx.Deadline()
	if !ok {
		return C.RAFTIFY_TIMEOUT_DEFAULT
	}
	// Negative values are special, such as RAFTIFY_TIMEOUT_NONE.
	return C.int64_t(max(0, time.Until(deadline).Milliseconds()+1))
}

func checkABI() error {
	if abi := C.raftify_abi_version(); abi != C.RAFTIFY_ABI_VERSION {
		return fmt.Errorf("the raftify library has ABI %d, this program was built for %d: build it with that library's header",
			abi, C.RAFTIFY_ABI_VERSION)
	}
	return nil
}

func configure(config *C.raftify_config, settings map[string]string) error {
	for name, value := range settings {
		var failure *C.raftify_error
		status := C.raftify_config_set(config,
			chars(name), C.size_t(len(name)), chars(value), C.size_t(len(value)), &failure)
		if err := check(status, failure); err != nil {
			return err
		}
	}
	return nil
}

// These helpers pass Go memory directly, which is safe because the library copies its inputs before a call returns.
func chars(text string) *C.char     { return (*C.char)(unsafe.Pointer(unsafe.StringData(text))) }
func octets(data []byte) *C.uint8_t { return (*C.uint8_t)(unsafe.SliceData(data)) }
