package raftify

// #include <raftify.h>
import "C"

import (
	"context"
	"errors"
	"maps"
	"runtime/cgo"
	"strings"
	"sync"
	"time"
)

// ClientConfig configures a client.
type ClientConfig struct {
	// Addrs holds the host:port of one or more members.
	Addrs []string
	// Settings maps names such as "tls_ca" to values. See raftify_client_new_with in raftify.h.
	// Here, "session" is "true" by default.
	Settings map[string]string
}

// Client calls a cluster without joining it. It finds the leader, and retries calls through a
// failover. It is safe for concurrent use, and a waiting call occupies no thread.
//
// A call ends at its context's deadline, or after the setting request_timeout if it has none.
// If you set leader_timeout, it can end earlier.
// Cancelling the context stops the retries, but a command that was sent may still be applied.
//
// Every error of a call is an *Error, whose Committed field tells the outcome. If the context ended
// the call, the error also matches context.Canceled or context.DeadlineExceeded in errors.Is.
type Client struct {
	// mu admits one goroutine at a time to the library, because each one needs a thread in there.
	mu      sync.Mutex
	client  *C.raftify_client // nil once Close has begun
	calls   sync.WaitGroup    // those that the library has accepted
	closing sync.Once
}

// NewClient returns a client, which connects on its first call. Close it after use.
func NewClient(config ClientConfig) (*Client, error) {
	if err := checkABI(); err != nil {
		return nil, err
	}

	values := map[string]string{"session": "true"}
	maps.Copy(values, config.Settings)
	settings := C.raftify_config_new()
	defer C.raftify_config_free(settings)
	if err := configure(settings, values); err != nil {
		return nil, err
	}

	if err := shared.acquire(); err != nil {
		return nil, err
	}
	c := &Client{}
	addrs := strings.Join(config.Addrs, ",")
	var failure *C.raftify_error
	status := C.raftify_client_new_with(shared.runtime, shared.queue, settings,
		chars(addrs), C.size_t(len(addrs)), &c.client, &failure)
	if err := check(status, failure); err != nil {
		shared.release()
		return nil, err
	}
	return c, nil
}

// Propose replicates a command, and returns its result once it is committed and applied. It is
// applied at most once, however often the client retries it.
func (c *Client) Propose(ctx context.Context, command []byte) ([]byte, error) {
	return c.call(ctx, func(token C.uint64_t, timeout C.int64_t, failure **C.raftify_error) C.raftify_status {
		return C.raftify_client_propose(c.client, token,
			octets(command), C.size_t(len(command)), timeout, failure)
	})
}

// Query runs a read-only query, which sees every command that was acknowledged before the call.
func (c *Client) Query(ctx context.Context, query []byte) ([]byte, error) {
	return c.call(ctx, func(token C.uint64_t, timeout C.int64_t, failure **C.raftify_error) C.raftify_status {
		return C.raftify_client_query(c.client, token,
			octets(query), C.size_t(len(query)), 0, nil, timeout, failure)
	})
}

// Close makes pending and later calls fail with ErrClosed, and frees the client. Any goroutine may
// call it, also more than once. It always returns nil.
func (c *Client) Close() error {
	c.closing.Do(func() {
		c.mu.Lock()
		client := c.client
		c.client = nil
		c.mu.Unlock()

		C.raftify_client_free(client) // even if this times out, each pending call gets its answer
		c.calls.Wait()
		shared.release()
	})
	return nil
}

func (c *Client) call(ctx context.Context, submit submitFunc) ([]byte, error) {
	answers := make(chan answer, 1)
	token := cgo.NewHandle(answers)
	if err := c.send(ctx, token, submit); err != nil {
		token.Delete() // a rejected request gets no completion
		return nil, err
	}
	defer c.calls.Done()

	a := c.wait(ctx, token, answers)
	if failure, ok := errors.AsType[*Error](a.err); ok {
		failure.contextErr = contextError(ctx, failure.Code)
	}
	return a.data, a.err
}

func (c *Client) send(ctx context.Context, token cgo.Handle, submit submitFunc) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.client == nil {
		return notSent(C.RAFTIFY_ERR_CLOSED, "the client is closed; create another with NewClient")
	}
	if err := ctx.Err(); err != nil {
		return endedBeforeSending(err)
	}

	var failure *C.raftify_error
	status := submit(C.uint64_t(token), timeoutOf(ctx), &failure)
	if status == C.RAFTIFY_OK {
		c.calls.Add(1)
	}
	return check(status, failure)
}

// wait always returns the library's answer, because only that tells whether a command was sent.
func (c *Client) wait(ctx context.Context, token cgo.Handle, answers <-chan answer) answer {
	select {
	case a := <-answers:
		return a
	case <-ctx.Done():
	}
	if deadlinePassed(ctx) {
		return <-answers // the library has the same deadline, and its error gives the reason
	}

	c.withdraw(token)
	return <-answers
}

func (c *Client) withdraw(token cgo.Handle) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.client != nil {
		C.raftify_client_withdraw(c.client, C.uint64_t(token), nil)
	}
}

// contextError returns the context's error if that explains a failure with this code, or nil.
func contextError(ctx context.Context, code int) error {
	_, hasDeadline := ctx.Deadline()
	switch {
	case code == C.RAFTIFY_ERR_APPLY_FAILED:
		return nil
	case code == C.RAFTIFY_ERR_CLOSED:
		return ctx.Err()
	case code == C.RAFTIFY_ERR_TIMEOUT && hasDeadline: // a node replies shortly before the deadline
		return context.DeadlineExceeded
	case deadlinePassed(ctx):
		return context.DeadlineExceeded
	}
	return nil
}

// deadlinePassed reads the clock, because the library's timer may fire before the context's.
func deadlinePassed(ctx context.Context) bool {
	deadline, ok := ctx.Deadline()
	return ok && !time.Now().Before(deadline)
}

func endedBeforeSending(contextErr error) *Error {
	var code C.raftify_status = C.RAFTIFY_ERR_CLOSED
	if errors.Is(contextErr, context.DeadlineExceeded) {
		code = C.RAFTIFY_ERR_TIMEOUT
	}
	failure := notSent(code, "the call was not sent: "+contextErr.Error())
	failure.contextErr = contextErr
	return failure
}
