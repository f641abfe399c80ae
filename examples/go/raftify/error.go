package raftify

// #include <raftify.h>
import "C"

import (
	"encoding/json"
	"errors"
	"strings"
)

// Test for these with errors.Is.
var (
	// ErrOverloaded means that the cluster or the client has too much work. Wait before you retry.
	ErrOverloaded = errors.New("raftify: overloaded")
	// ErrClosed means that the client or the node was closed.
	ErrClosed = errors.New("raftify: closed")
)

// Error is an error reported by the library.
type Error struct {
	Name    string // "Timeout", "NotLeader", ...; see RAFTIFY_ERR_* in raftify.h
	Code    int
	Message string
	// Committed is true if the command was committed, false if it never will be, and nil if the outcome is unknown.
	// A command that the state machine rejected ("ApplyFailed") is committed too.
	Committed *bool
	// Retryable reports whether a retry is safe and may succeed: the request was definitely not executed.
	// The retry needs an open client or node, and a context that has not ended.
	Retryable bool
	// JSON holds all fields of the error on one line. See raftify_error_json for the keys.
	JSON string `json:"-"`

	overloaded bool
	contextErr error
}

func (e *Error) Error() string { return e.Name + ": " + e.Message }

// Unwrap returns context.Canceled or context.DeadlineExceeded if that ended the call of a Client.
func (e *Error) Unwrap() error { return e.contextErr }

// Is matches ErrOverloaded and ErrClosed.
func (e *Error) Is(target error) bool {
	switch target {
	case ErrOverloaded:
		return e.overloaded || e.Code == C.RAFTIFY_ERR_OVERLOADED
	case ErrClosed:
		// The library has the same code for a cancelled call, whose client is still open.
		return e.Code == C.RAFTIFY_ERR_CLOSED && e.contextErr == nil
	}
	return false
}

// RefusalCode returns the code of the Refused exception that a Python class raised, or "".
func RefusalCode(err error) string {
	e, ok := errors.AsType[*Error](err)
	if !ok || e.Code != C.RAFTIFY_ERR_APPLY_FAILED {
		return ""
	}
	var details struct{ Code string }
	lastLine := e.Message[strings.LastIndexByte(e.Message, '\n')+1:]
	if json.Unmarshal([]byte(lastLine), &details) != nil {
		return ""
	}
	return details.Code
}

func newError(text string) *Error {
	e := &Error{JSON: text}
	fields := struct {
		*Error
		Overloaded bool
	}{Error: e}
	if err := json.Unmarshal([]byte(text), &fields); err != nil {
		e.Name, e.Message = "unknown", text
	}
	e.overloaded = fields.Overloaded
	return e
}

// notSent returns the error for a request that never reached the library.
func notSent(code C.raftify_status, message string) *Error {
	text, _ := json.Marshal(map[string]any{ // these types cannot fail
		"code":      code,
		"name":      C.GoString(C.raftify_status_name(code)),
		"message":   message,
		"committed": false,
		"retryable": true,
	})
	return newError(string(text))
}

// check converts a status to a Go error. It takes ownership of failure and frees it.
func check(status C.raftify_status, failure *C.raftify_error) error {
	if status == C.RAFTIFY_OK {
		return nil
	}
	defer C.raftify_error_free(failure)
	return newError(C.GoString(C.raftify_error_json(failure)))
}
