package main

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"io"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/raft"
	"github.com/shopspring/decimal"
)

// Order is the record of benches/orders.py.
type Order struct {
	ID       uuid.UUID
	Customer string
	State    string
	Placed   time.Time
	Lines    []Line
	Note     *string
}

type Line struct {
	Item  string
	Count int
	Price decimal.Decimal
}

type putOrder struct {
	Key   uint64
	Order Order
}

var (
	price  = decimal.RequireFromString("19.99")
	sample = Order{
		ID:       uuid.MustParse("6f1c2a9e-4b7d-4e35-9a80-3d5c7e1f2b64"),
		Customer: "customer-7",
		State:    "open",
		Placed:   time.Date(2027, 1, 2, 0, 0, 0, 0, time.UTC),
		Lines:    []Line{{"item-0", 0, price}, {"item-1", 1, price}, {"item-2", 2, price}},
	}
	msgpack  = &codec.MsgpackHandle{WriteExt: true}
	encoders = sync.Pool{New: func() any { return codec.NewEncoderBytes(nil, msgpack) }}
)

// An encoded command fits in a buffer of this size.
const commandBytes = 256

// orderMachine decodes each command, and keeps the orders as structs.
type orderMachine struct {
	lock   sync.RWMutex
	orders map[uint64]Order
	// Only Apply uses the decoder, and the library calls it from one goroutine.
	decoder *codec.Decoder
}

func newOrderMachine() *orderMachine {
	return &orderMachine{orders: map[uint64]Order{}, decoder: codec.NewDecoderBytes(nil, msgpack)}
}

func (m *orderMachine) Encode(payload []byte) []byte {
	encoder := encoders.Get().(*codec.Encoder)
	defer encoders.Put(encoder)
	command := make([]byte, 0, commandBytes)
	encoder.ResetBytes(&command)
	must(encoder.Encode(&putOrder{binary.BigEndian.Uint64(payload), sample}))
	return command
}

func (m *orderMachine) Apply(entry *raft.Log) any {
	var command putOrder
	m.decoder.ResetBytes(entry.Data)
	must(m.decoder.Decode(&command))

	m.lock.Lock()
	defer m.lock.Unlock()
	m.orders[command.Key] = command.Order
	return nil
}

func (m *orderMachine) Lookup(payload []byte) error {
	_, err := m.order(binary.BigEndian.Uint64(payload))
	return err
}

// order returns a copy that the caller may change, as a query of raftify_ffi does.
func (m *orderMachine) order(key uint64) (Order, error) {
	m.lock.RLock()
	defer m.lock.RUnlock()
	order, found := m.orders[key]
	if !found {
		return order, fmt.Errorf("there is no order %d", key)
	}
	order.Lines = slices.Clone(order.Lines)
	return order, nil
}

// Facts counts only the orders that were decoded unchanged.
func (m *orderMachine) Facts() map[string]any {
	m.lock.RLock()
	defer m.lock.RUnlock()
	expected := fmt.Sprint(sample)
	digest := crc32.NewIEEE()
	count := 0
	for _, key := range slices.Sorted(maps.Keys(m.orders)) {
		if fmt.Sprint(m.orders[key]) == expected {
			fmt.Fprintln(digest, key)
			count++
		}
	}
	return map[string]any{"keys": count, "digest": digest.Sum32()}
}

func (m *orderMachine) Snapshot() (raft.FSMSnapshot, error) {
	m.lock.RLock()
	defer m.lock.RUnlock()
	return snapshot{orderSnapshot(maps.Clone(m.orders))}, nil
}

func (m *orderMachine) Restore(from io.ReadCloser) error {
	defer from.Close()
	m.lock.Lock()
	defer m.lock.Unlock()
	clear(m.orders)
	return codec.NewDecoder(bufio.NewReader(from), msgpack).Decode(&m.orders)
}

type orderSnapshot map[uint64]Order

func (s orderSnapshot) WriteTo(to io.Writer) (int64, error) {
	var data []byte
	if err := codec.NewEncoderBytes(&data, msgpack).Encode(s); err != nil {
		return 0, err
	}
	written, err := to.Write(data)
	return int64(written), err
}
