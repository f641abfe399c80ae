package raftify

// #include <raftify.h>
import "C"

import "encoding/json"

// Error is an error reported by the library.
type Error struct {
	Name    string // "Timeout", "NotLeader", ...; see RAFTIFY_ERR_* in raftify.h
	Code    int
	Message string
	// Committed is true if the command was committed, false if it never will be, and nil if the outcome is unknown.
	Committed *bool
	// Retryable reports whether a retry is safe and may succeed: the request was definitely not executed.
	Retryable bool
	// JSON holds all fields of the error on one line. See raftify_error_json for the keys.
	JSON string `json:"-"`
}

func (e *Error) Error() string { return e.Name + ": " + e.Message }

func newError(text string) *Error {
	e := &Error{JSON: text}
	if err := json.Unmarshal([]byte(text), e); err != nil {
		e.Name, e.Message = "unknown", text
	}
	return e
}

// check converts a status to a Go error. It takes ownership of failure and frees it.
func check(status C.raftify_status, failure *C.raftify_error) error {
	if status == C.RAFTIFY_OK {
		return nil
	}
	defer C.raftify_error_free(failure)
	return newError(C.GoString(C.raftify_error_json(failure)))
}
