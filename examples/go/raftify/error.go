package raftify

// #include <raftify.h>
import "C"

import "encoding/json"

// Error is a failure as the library tells it.
type Error struct {
	Name    string // "Timeout", "NotLeader", ...: RAFTIFY_ERR_* of the header
	Code    int
	Message string
	// Committed is true if the command is permanently in the log, false if it never will be, and nil if unknown.
	Committed *bool
	// Retryable: it certainly was not done, and the cause may pass.
	Retryable bool
	// JSON is everything that is known, on one line; raftify_error_json in the header names the keys.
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

// check makes an error of a status, and frees the library's own.
func check(status C.raftify_status, failure *C.raftify_error) error {
	if status == C.RAFTIFY_OK {
		return nil
	}
	defer C.raftify_error_free(failure)
	return newError(C.GoString(C.raftify_error_json(failure)))
}
