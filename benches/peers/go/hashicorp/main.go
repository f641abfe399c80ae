// A bench node of hashicorp/raft with its default settings. --log is wal or boltdb.
package main

import (
	"cmp"
	"flag"
	"io"
	"log"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"raftify_ffi/peers/load"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	boltdb "github.com/hashicorp/raft-boltdb/v2"
	wal "github.com/hashicorp/raft-wal"
)

const timeout = 10 * time.Second

// The number of entries that the library keeps in memory for followers. Its documentation suggests
// this value.
const cached = 512

// application is a state machine with its workload. A payload begins with its key.
type application interface {
	raft.FSM
	// Encode returns the command to propose.
	Encode(payload []byte) []byte
	Lookup(payload []byte) error
	Facts() map[string]any
}

// machine stores the payloads as they are.
type machine struct{ *load.State }

func (machine) Encode(payload []byte) []byte {
	return payload
}

func (m machine) Lookup(payload []byte) error {
	m.Value(payload)
	return nil
}

func (m machine) Apply(entry *raft.Log) any {
	m.Put(entry.Data)
	return nil
}

func (m machine) Snapshot() (raft.FSMSnapshot, error) {
	return snapshot{m.Copy()}, nil
}

func (m machine) Restore(from io.ReadCloser) error {
	defer from.Close()
	_, err := m.ReadFrom(from)
	return err
}

type snapshot struct{ io.WriterTo }

func (s snapshot) Persist(sink raft.SnapshotSink) error {
	if _, err := s.WriteTo(sink); err != nil {
		sink.Cancel()
		return err
	}
	return sink.Close()
}

func (snapshot) Release() {}

type node struct {
	application
	raft *raft.Raft
	ids  map[raft.ServerAddress]int
}

func (n node) Leader() int {
	addr, _ := n.raft.LeaderWithID()
	return n.ids[addr]
}

func (n node) Propose(command []byte) error {
	return n.raft.Apply(n.Encode(command), timeout).Error()
}

// Get is linearizable once this leader has applied a command of its own term.
func (n node) Get(command []byte) error {
	if err := n.raft.VerifyLeader().Error(); err != nil {
		return err
	}
	return n.Lookup(command)
}

// store is the interface that both logs of the library have.
type store interface {
	raft.LogStore
	raft.StableStore
}

func open(kind, dir string) (store, error) {
	if kind == "boltdb" {
		return boltdb.New(boltdb.Options{Path: filepath.Join(dir, "raft.db")})
	}
	dir = filepath.Join(dir, "wal")
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	return wal.Open(dir)
}

func main() {
	kind := flag.String("log", "wal", "wal or boltdb")
	orders := flag.Bool("orders", false, "store orders instead of bytes")
	listen := flag.String("listen", "", "where to listen, if the address in --peers is a proxy")
	options := load.Parse()
	logger := hclog.New(&hclog.LoggerOptions{Level: hclog.Warn, Output: os.Stderr})
	config := raft.DefaultConfig()
	config.LocalID = raft.ServerID(strconv.Itoa(options.ID))
	config.Logger = logger
	self := options.Peers[options.ID]
	stable, err := open(*kind, options.Dir)
	must(err)
	entries, err := raft.NewLogCache(cached, stable)
	must(err)
	snapshots, err := raft.NewFileSnapshotStoreWithLogger(options.Dir, 2, logger)
	must(err)
	advertised, err := net.ResolveTCPAddr("tcp", self)
	must(err)
	transport, err := raft.NewTCPTransportWithLogger(cmp.Or(*listen, self), advertised, len(options.Peers), timeout, logger)
	must(err)

	n := node{application: machine{load.NewState()}, ids: map[raft.ServerAddress]int{}}
	if *orders {
		n.application = newOrderMachine()
	}
	var members raft.Configuration
	for id, addr := range options.Peers {
		n.ids[raft.ServerAddress(addr)] = id
		member := raft.Server{ID: raft.ServerID(strconv.Itoa(id)), Address: raft.ServerAddress(addr)}
		members.Servers = append(members.Servers, member)
	}
	must(raft.BootstrapCluster(config, entries, stable, snapshots, transport, members))
	n.raft, err = raft.NewRaft(config, n.application, entries, stable, snapshots, transport)
	must(err)
	load.Serve(options.ID, n)
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
