// A replicated key-value store: one process per node, lines of text over TCP.
//
//	kv ID DIRECTORY PORT ID=HOST:PORT [ID=HOST:PORT ...]
//
// ID is this node's; DIRECTORY keeps its data; PORT is where clients come in (on 127.0.0.1); the rest is the cluster: the
// address of every node for the other nodes, this one included. Requests, one per line, on any node:
//
//	put KEY VALUE  ->  ok INDEX
//	get KEY        ->  value VALUE | none    (linearizable: sees every put that was answered anywhere before)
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
	// leaving is done when the node has closed. Clients then get the answers that they wait for, and no more.
	leaving context.Context
}

// accept serves clients until the listener is closed. Each has one of the places that it returns.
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

// serve answers a client's requests one after another. While the client does not take an answer, nothing more is read from it: it
// cannot fill our memory.
func (s *server) serve(conn net.Conn) {
	defer conn.Close()
	defer context.AfterFunc(s.leaving, func() {
		conn.SetReadDeadline(time.Now())
		conn.SetWriteDeadline(time.Now().Add(time.Second))
	})()
	in := bufio.NewReaderSize(conn, maxLine)
	for {
		line, err := in.ReadSlice('\n')
		for err == bufio.ErrBufferFull { // longer than any request, and answered like an empty one
			_, err = in.ReadSlice('\n')
			line = []byte("\n")
		}
		if err != nil {
			return // the client has gone, and a line without its end is no request
		}
		answer, err := s.answer(strings.TrimSuffix(string(line[:len(line)-1]), "\r"))
		var failure *raftify.Error
		if errors.As(err, &failure) {
			answer = "error " + failure.Name + " " + failure.JSON
		}
		if _, err := io.WriteString(conn, answer+"\n"); err != nil {
			return
		}
	}
}

func (s *server) answer(line string) (string, error) {
	ctx := context.Background() // the node has deadlines of its own, and ends every call when it closes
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
		return // a signal came first, and the node is closed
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
	for i := 0; i < maxClients; i++ {
		places <- struct{}{} // all are free when the last client has left
	}
	if err != nil {
		fail(1, "the node has ended: %v", err)
	}
}
