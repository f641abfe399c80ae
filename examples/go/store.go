package main

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
)

// store is the state machine: a map of strings. The node is the only writer, and clients read it concurrently.
type store struct {
	mu     sync.RWMutex
	values map[string]string
}

func (s *store) get(key string) (value string, found bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	value, found = s.values[key]
	return value, found
}

// Apply executes a command, which is the client's request line: "put KEY VALUE" or "del KEY". The C, C++, Go, Java and Node.js
// examples share this format, so you can mix them in one cluster.
func (s *store) Apply(command []byte) ([]byte, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return nil, change(s.values, string(command))
}

func change(values map[string]string, command string) error {
	line, ok := parse(command)
	switch {
	case ok && line.verb == "put":
		values[line.key] = line.value
	case ok && line.verb == "del":
		delete(values, line.key)
	default:
		return errors.New("malformed command")
	}
	return nil
}

// Snapshot writes the puts that rebuild the state. It needs no lock, because nothing writes to the map meanwhile.
func (s *store) Snapshot(w io.Writer) error {
	for key, value := range s.values {
		if _, err := fmt.Fprintf(w, "put %s %s\n", key, value); err != nil {
			return err
		}
	}
	return nil
}

func (s *store) Restore(r io.Reader) error {
	values := map[string]string{}
	for lines := bufio.NewReader(r); ; {
		line, err := lines.ReadString('\n')
		if err == io.EOF && line == "" {
			break
		}
		if err != nil {
			return err
		}
		if err := change(values, strings.TrimSuffix(line, "\n")); err != nil {
			return err
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.values = values
	return nil
}

// request is a parsed request line. Values may contain spaces, but keys may not.
type request struct{ verb, key, value string }

func parse(line string) (r request, ok bool) {
	verb, rest, _ := strings.Cut(line, " ")
	key, value, hasValue := strings.Cut(rest, " ")
	switch verb {
	case "put":
		ok = key != "" && hasValue
	case "get", "del":
		ok = key != "" && !hasValue
	case "status":
		ok = line == verb
	}
	return request{verb, key, value}, ok && !strings.ContainsAny(line, "\x00\n")
}
