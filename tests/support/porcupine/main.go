// Judges histories of calls on keys, locks and sessions with Porcupine.
//
// The standard input is a JSON object with a list of calls for each history. The output is a JSON
// object with the verdict on each: "Ok", "Illegal", or "Unknown" if the search timed out.
// The types Call and Step in ../loads/linearizability.py describe the input.
package main

import (
	"encoding/json"
	"flag"
	"log"
	"maps"
	"os"
	"time"

	"github.com/anishathalye/porcupine"
)

// never is the end of a call with an unknown outcome.
const never = 1 << 62

type call struct {
	Steps      []step
	Start, End int64
	IsRefused  bool `json:"is_refused"`
}

type step struct {
	Verb, Key, Value, Session string
	Content                   *[2]string // the expected value and holder; nil for a missing key
}

type entry struct{ value, holder string }

type state struct {
	keys     map[string]entry
	sessions map[string]bool
}

// apply changes the state, or returns false if the registry must refuse the step.
func (s state) apply(each step) bool {
	old, exists := s.keys[each.Key]
	switch each.Verb {
	case "expect":
		if each.Content == nil {
			return !exists
		}
		return exists && old == entry{each.Content[0], each.Content[1]}
	case "set":
		s.keys[each.Key] = entry{each.Value, old.holder}
	case "delete":
		delete(s.keys, each.Key)
	case "lock":
		if !s.sessions[each.Session] || (old.holder != "" && old.holder != each.Session) {
			return false
		}
		s.keys[each.Key] = entry{each.Value, each.Session}
	case "unlock":
		if old.holder != each.Session {
			return false
		}
		s.keys[each.Key] = entry{each.Value, ""}
	case "create":
		s.sessions[each.Session] = true
	case "destroy":
		delete(s.sessions, each.Session)
		for key, held := range s.keys {
			if held.holder == each.Session {
				s.keys[key] = entry{held.value, ""}
			}
		}
	default:
		log.Fatalf("unknown verb %q", each.Verb)
	}
	return true
}

// A call with an unknown outcome is legal in every state, and it never returns. So Porcupine may
// place it anywhere after its start. Placed after all other calls, it has never happened.
var model = porcupine.Model{
	Init: func() any { return state{map[string]entry{}, map[string]bool{}} },
	Step: func(current, input, _ any) (bool, any) {
		before, c := current.(state), input.(call)
		after := state{maps.Clone(before.keys), maps.Clone(before.sessions)}
		for _, each := range c.Steps {
			if !after.apply(each) {
				return c.IsRefused || c.End == never, before
			}
		}
		return !c.IsRefused, after
	},
	Equal: func(one, other any) bool {
		a, b := one.(state), other.(state)
		return maps.Equal(a.keys, b.keys) && maps.Equal(a.sessions, b.sessions)
	},
}

func main() {
	timeout := flag.Duration("timeout", time.Minute, "the limit of the search in one history")
	flag.Parse()
	var histories map[string][]call
	decoder := json.NewDecoder(os.Stdin)
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&histories); err != nil {
		log.Fatal(err)
	}
	verdicts := map[string]porcupine.CheckResult{}
	for name, calls := range histories {
		operations := make([]porcupine.Operation, len(calls))
		for i, c := range calls {
			operations[i] = porcupine.Operation{Input: c, Call: c.Start, Return: c.End}
		}
		verdicts[name] = porcupine.CheckOperationsTimeout(model, operations, *timeout)
	}
	if err := json.NewEncoder(os.Stdout).Encode(verdicts); err != nil {
		log.Fatal(err)
	}
}
