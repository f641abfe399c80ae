// A replicated key-value store with a line-based TCP protocol. Each process is one node.
//
//	kv ID DIRECTORY PORT ID=HOST:PORT [ID=HOST:PORT ...]
//
// ID is this node's id, DIRECTORY is its data directory, and PORT is its client port on 127.0.0.1. The remaining arguments are the
// Raft addresses of all nodes, including this one. Send requests to any node, one per line:
//
//	put KEY VALUE  ->  ok INDEX
//	get KEY        ->  value VALUE | none    (linearizable: sees every write acknowledged by any node)
//	del KEY        ->  ok INDEX
//	status         ->  one line of JSON
//	               or  error NAME JSON
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"

	"example/kv/raftify"
)

const (
	maxLine    = 64 << 10
	maxClients = 64
)

type server struct {
	node  *raftify.Node
	store *store
	// leaving is cancelled once the node has closed. Connections then stop reading, and send their pending responses.
	leaving context.Context
}

// accept serves clients until the listener is closed. It returns a semaphore in which each open connection holds one slot.
func (s *server) accept(listener net.Listener) (places chan struct{}) {
	places = make(chan struct{}, maxClients)
	for {
		conn, err := listener.Accept()
		if errors.Is(err, net.ErrClosed) {
			return places
		}
		if err != nil { // out of descriptors, for instance
			fmt.Fprintln(os.Stderr, err)
			time.Sleep(100 * time.Millisecond)
			continue
		}
		select {
		case places <- struct{}{}:
			go func() {
				s.serve(conn)
				<-places
			}()
		default:
			conn.Close()
		}
	}
}

// serve handles a client's requests sequentially. The blocking write applies backpressure, so a client that does not read its
// responses cannot exhaust memory.
func (s *server) serve(conn net.Conn) {
	defer conn.Close()
	defer context.AfterFunc(s.leaving, func() {
		conn.SetReadDeadline(time.Now())
		conn.SetWriteDeadline(time.Now().Add(time.Second))
	})()
	in := bufio.NewReaderSize(conn, maxLine)
	for {
		line, err := in.ReadSlice('\n')
		for err == bufio.ErrBufferFull { // line too long: discard it and reply with the usage error
			_, err = in.ReadSlice('\n')
			line = []byte("\n")
		}
		if err != nil {
			return // disconnected or shutting down; discard any incomplete line
		}
		answer, err := s.answer(strings.TrimSuffix(string(line[:len(line)-1]), "\r"))
		if failure, ok := errors.AsType[*raftify.Error](err); ok {
			answer = "error " + failure.Name + " " + failure.JSON
		}
		if _, err := io.WriteString(conn, answer+"\n"); err != nil {
			return
		}
	}
}

func (s *server) answer(line string) (string, error) {
	ctx := context.Background() // the node applies its default timeout, and fails pending calls when it closes
	r, ok := parse(line)
	switch {
	case !ok:
		return "error use: put KEY VALUE, get KEY, del KEY, status; in lines of at most 64 KiB", nil
	case r.verb == "status":
		return s.node.Status()
	case r.verb == "get":
		if err := s.node.Read(ctx); err != nil {
			return "", err
		}
		if value, found := s.store.get(r.key); found {
			return "value " + value, nil
		}
		return "none", nil
	default: // put and del: the line is the command
		_, index, err := s.node.Propose(ctx, []byte(line))
		return fmt.Sprint("ok ", index), err
	}
}

func fail(status int, format string, values ...any) {
	fmt.Fprintf(os.Stderr, format+"\n", values...)
	os.Exit(status)
}

func number(text string, most uint64) uint64 {
	n, err := strconv.ParseUint(text, 10, 64)
	if err != nil || n == 0 || n > most {
		fail(2, "%s is not a number from 1 to %d", text, most)
	}
	return n
}

func main() {
	if len(os.Args) < 5 {
		fail(2, "use: %s ID DIRECTORY PORT ID=HOST:PORT [ID=HOST:PORT ...]", os.Args[0])
	}
	id, directory, port := number(os.Args[1], math.MaxUint32), os.Args[2], number(os.Args[3], math.MaxUint16)
	members := map[uint64]string{}
	for _, member := range os.Args[4:] {
		name, addr, found := strings.Cut(member, "=")
		if !found {
			fail(2, "%s is not ID=HOST:PORT", member)
		}
		n := number(name, math.MaxUint32)
		if members[n] != "" {
			fail(2, "the cluster has two addresses for node %d", n)
		}
		members[n] = addr
	}
	if members[id] == "" {
		fail(2, "the cluster has no address for node %d", id)
	}

	signal.Ignore(syscall.SIGPIPE) // the node keeps running if the reader of our log exits
	signals, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	listener, err := net.Listen("tcp", fmt.Sprint("127.0.0.1:", port))
	if err != nil {
		fail(1, "%v: name another PORT", err)
	}
	store := &store{values: map[string]string{}}
	node, err := raftify.Start(signals, raftify.Config{
		ID:       id,
		Addr:     members[id],
		Peers:    members,
		Settings: map[string]string{"log_dir": directory, "log_level": "warning"},
		Log:      func(line string) { fmt.Fprintln(os.Stderr, line) },
	}, store)
	if errors.Is(err, context.Canceled) {
		return // a signal interrupted startup, and Start has closed the node
	}
	if err != nil {
		fail(1, "%v", err)
	}
	fmt.Printf("ready {\"addr\":%q}\n", members[id])

	go func() {
		select {
		case <-signals.Done():
		case <-node.Done():
		}
		stop() // from here on, a signal kills the process immediately
		listener.Close()
	}()
	leaving, leave := context.WithCancel(context.Background())
	places := (&server{node, store, leaving}).accept(listener)
	err = node.Close()
	leave()
	for range maxClients {
		places <- struct{}{} // acquire every slot, to wait for all connections to close
	}
	if err != nil {
		fail(1, "the node has ended: %v", err)
	}
}
