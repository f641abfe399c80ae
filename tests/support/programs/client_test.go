// Tests of the Go client. test_go_client.py runs each against its own scripted_node.py.
package raftify_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"runtime/pprof"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"example/kv/raftify"
)

var (
	background = context.Background()
	nodeAddr   = os.Getenv("NODE_ADDR")
)

func connect(t *testing.T, addr string) *raftify.Client {
	settings := map[string]string{"request_timeout": "3600"}
	client, err := raftify.NewClient(raftify.ClientConfig{Addrs: []string{addr}, Settings: settings})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close() })
	return client
}

// silentAddr accepts connections, and never replies.
func silentAddr(t *testing.T) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })
	return listener.Addr().String()
}

func propose(ctx context.Context, client *raftify.Client, command string) error {
	result, err := client.Propose(ctx, []byte(command))
	if err == nil && string(result) != command {
		panic(fmt.Sprintf("%q got the result of %q", command, result))
	}
	return err
}

func committed(err error) string {
	if err == nil {
		return "true"
	}
	if known := err.(*raftify.Error).Committed; known != nil {
		return fmt.Sprint(*known)
	}
	return "unknown"
}

// expect checks the outcome, and that the error matches only this reason.
func expect(t *testing.T, err, reason error, outcome string) {
	t.Helper()
	for _, target := range []error{context.Canceled, context.DeadlineExceeded, raftify.ErrClosed} {
		if errors.Is(err, target) != (target == reason) {
			t.Errorf("errors.Is(%v, %v) is wrong", err, target)
		}
	}
	if committed(err) != outcome {
		t.Errorf("committed is %s, not %s: %v", committed(err), outcome, err)
	}
}

func applied(t *testing.T) (count int64) {
	reply, err := connect(t, nodeAddr).Query(background, nil)
	if err != nil {
		t.Fatal(err)
	}
	fmt.Sscan(string(reply), &count)
	return count
}

func concurrently(count int, work func(i int)) *sync.WaitGroup {
	var group sync.WaitGroup
	group.Add(count)
	for i := 0; i < count; i++ {
		go func(i int) {
			defer group.Done()
			work(i)
		}(i)
	}
	return &group
}

func waitUntil(holds func() bool) {
	for !holds() {
		time.Sleep(10 * time.Millisecond)
	}
}

// interrupt ends a call while the node applies its command, and checks the error.
func interrupt(ctx context.Context, t *testing.T, client *raftify.Client, end func(), reason error) {
	file := filepath.Join(t.TempDir(), "held")
	result := make(chan error)
	go func() { result <- propose(ctx, client, "hold "+file) }()
	waitUntil(func() bool {
		_, err := os.Stat(file)
		return err == nil
	})

	end()
	if err := <-result; !errors.Is(err, reason) || committed(err) == "false" {
		t.Errorf("committed is %s: %v", committed(err), err)
	}
	os.Remove(file)
	if count := applied(t); count != 1 {
		t.Errorf("applied %d times", count)
	}
}

// tally counts what callers were told.
type tally struct{ certain, possible atomic.Int64 }

func (told *tally) add(err error) {
	if committed(err) == "true" {
		told.certain.Add(1)
	}
	if committed(err) != "false" {
		told.possible.Add(1)
	}
}

func (told *tally) check(t *testing.T) {
	count, least, most := applied(t), told.certain.Load(), told.possible.Load()
	if count < least || count > most {
		t.Errorf("%d commands were applied, but the errors allow %d to %d", count, least, most)
	}
}

func TestConcurrentCallsGetTheirOwnResults(t *testing.T) {
	clients := []*raftify.Client{connect(t, nodeAddr), connect(t, nodeAddr)}
	connect(t, nodeAddr).Close()
	concurrently(3000, func(i int) {
		expect(t, propose(background, clients[i%2], fmt.Sprint(i)), nil, "true")
	}).Wait()
	if count := applied(t); count != 3000 {
		t.Errorf("%d commands were applied", count)
	}
}

func TestAnEndedContextSendsNothing(t *testing.T) {
	client := connect(t, nodeAddr)
	cancelled, cancel := context.WithCancel(background)
	cancel()
	expect(t, propose(cancelled, client, "x"), context.Canceled, "false")

	expired, cancel := context.WithTimeout(background, -time.Millisecond)
	defer cancel()
	expect(t, propose(expired, client, "x"), context.DeadlineExceeded, "false")
	new(tally).check(t)
}

func TestADeadlineEndsACall(t *testing.T) {
	client := connect(t, silentAddr(t))
	concurrently(100, func(i int) {
		ctx, cancel := context.WithTimeout(background, time.Duration(i)*3300*time.Microsecond)
		defer cancel()
		call := client.Propose
		if i%2 == 0 {
			call = client.Query
		}
		_, err := call(ctx, []byte("x"))
		expect(t, err, context.DeadlineExceeded, "false")
	}).Wait()
}

func TestCancellingEndsASentCommandAndKeepsTheClientOpen(t *testing.T) {
	client := connect(t, nodeAddr)
	ctx, cancel := context.WithCancel(background)
	interrupt(ctx, t, client, cancel, context.Canceled)
	expect(t, propose(background, client, "x"), nil, "true")
}

func TestCloseEndsASentCommandAndRejectsLaterOnes(t *testing.T) {
	client := connect(t, nodeAddr)
	interrupt(background, t, client, func() { client.Close() }, raftify.ErrClosed)
	expect(t, propose(background, client, "x"), raftify.ErrClosed, "false")
}

func TestOutcomesHoldWhileCallsRaceWithCancelAndClose(t *testing.T) {
	var told tally
	for round := 0; round < 30; round++ {
		client := connect(t, nodeAddr)
		ctx, cancel := context.WithCancel(background)
		concurrently(40, func(i int) {
			for step := 0; step < 6; step++ {
				told.add(propose([]context.Context{background, ctx}[i%2], client, "x"))
				if step == round%3 {
					cancel()
				}
				if step == round%5 {
					client.Close()
				}
			}
		}).Wait()
	}
	told.check(t)
}

func TestWaitingCallsAndClientsOccupyNoThreads(t *testing.T) {
	addr := silentAddr(t)
	var clients []*raftify.Client
	for i := 0; i < 100; i++ {
		clients = append(clients, connect(t, addr))
	}
	ctx, cancel := context.WithCancel(background)
	calls := concurrently(1000, func(int) {
		expect(t, propose(ctx, clients[0], "x"), context.Canceled, "false")
	})
	waitUntil(func() bool {
		var stacks strings.Builder
		pprof.Lookup("goroutine").WriteTo(&stacks, 2)
		return strings.Count(stacks.String(), "(*Client).wait(") == 1000
	})

	cancel()
	calls.Wait()
	if threads := pprof.Lookup("threadcreate").Count(); threads > 50 {
		t.Errorf("%d threads were started", threads)
	}
}

func TestAnOverloadedClusterIsReported(t *testing.T) {
	client := connect(t, nodeAddr)
	var told tally
	var seen atomic.Bool
	for timeout := time.Second; !seen.Load(); timeout *= 2 { // a reply can miss a short deadline
		ctx, cancel := context.WithTimeout(background, timeout)
		concurrently(int(timeout.Seconds())*200, func(int) {
			err := propose(ctx, client, "slow")
			told.add(err)
			if errors.Is(err, raftify.ErrOverloaded) && committed(err) == "false" {
				expect(t, err, context.DeadlineExceeded, "false")
				seen.Store(true)
			}
		}).Wait()
		cancel()
	}
	told.check(t)
}

func TestARefusalIsCommittedAndHasItsCode(t *testing.T) {
	err := propose(background, connect(t, nodeAddr), "refuse poor")
	expect(t, err, nil, "true")
	if raftify.RefusalCode(err) != "poor" || errors.Is(err, raftify.ErrOverloaded) {
		t.Error(err)
	}
}

func TestAnInvalidConfigIsNamed(t *testing.T) {
	for name, config := range map[string]raftify.ClientConfig{
		"addrs":  {},
		"colour": {Addrs: []string{nodeAddr}, Settings: map[string]string{"colour": "blue"}},
	} {
		if _, err := raftify.NewClient(config); !strings.Contains(fmt.Sprint(err), name) {
			t.Errorf("%s: %v", name, err)
		}
	}
	expect(t, propose(background, connect(t, nodeAddr), "x"), nil, "true")
}
