// Calls a command and a query of the Python datastore Accounts, from examples/programs/accounts.py.
//
//	deposit HOST:PORT[,HOST:PORT...]
//
// Each line of the input is a deposit: NAME AMOUNT. It is applied once, even if the leader fails.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

	"example/kv/raftify"

	"github.com/vmihailenco/msgpack/v5"
)

type arguments map[string]any

// sender is a client's Propose for a command, or its Query for a query.
type sender func(context.Context, []byte) ([]byte, error)

// call calls a method of version 1 of Accounts. docs/reference/call-format.md has the format.
func call(ctx context.Context, send sender, method string, args arguments) (any, error) {
	request, err := msgpack.Marshal([]any{"Accounts", 1, method, args})
	if err != nil {
		return nil, err
	}

	reply, err := send(ctx, request)
	for raftify.RefusalCode(err) == "raftify.no_state" { // a new cluster is still starting
		time.Sleep(50 * time.Millisecond)
		reply, err = send(ctx, request)
	}
	if err != nil {
		return nil, err
	}

	var result any // a Python int can exceed an int64, which msgpack would silently wrap around
	err = msgpack.Unmarshal(reply, &result)
	return result, err
}

func deposit(client *raftify.Client, line string) error {
	who, digits, _ := strings.Cut(line, " ")
	amount, err := strconv.ParseInt(digits, 10, 64)
	if err != nil {
		return fmt.Errorf("%q is not NAME AMOUNT: %w", line, err)
	}

	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	balance, err := call(ctx, client.Propose, "deposit", arguments{"who": who, "amount": amount})
	if failure, ok := errors.AsType[*raftify.Error](err); ok && failure.Committed == nil {
		return fmt.Errorf("the deposit may have been made, so check before you repeat it: %w", err)
	}
	if err != nil {
		return err
	}

	total, err := call(ctx, client.Query, "total", arguments{})
	if err != nil {
		return fmt.Errorf("the deposit was made, but the query failed: %w", err)
	}
	fmt.Printf("%s has %v, and all have %v\n", who, balance, total)
	return nil
}

func run(addrs []string) error {
	client, err := raftify.NewClient(raftify.ClientConfig{Addrs: addrs})
	if err != nil {
		return err
	}
	defer client.Close()

	lines := bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		if err := deposit(client, lines.Text()); err != nil {
			return err
		}
	}
	return lines.Err()
}

func main() {
	log.SetFlags(0)
	if len(os.Args) != 2 {
		log.Fatal("use: deposit HOST:PORT[,HOST:PORT...]")
	}
	if err := run(strings.Split(os.Args[1], ",")); err != nil {
		log.Fatal(err)
	}
}
