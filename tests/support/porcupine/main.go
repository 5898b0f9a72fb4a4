// Judges histories of calls on keys, locks and sessions with Porcupine.
//
// The standard input is a JSON object with a list of calls for each history. The output is a JSON
// object with the verdict on each: "Ok", "Illegal", or "Unknown" if the search timed out.
// The types Call and Step in ../loads/linearizability.py describe the input.
package main

import (
	"encoding/json"
	"flag"
	"hash/maphash"
	"log"
	"maps"
	"os"
	"slices"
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
	budget   int  // how many more calls with an unknown outcome may take effect
	isOver   bool // all calls with a known outcome have been placed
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

// theEnd is an operation that follows all calls with a known outcome.
type theEnd struct{}

// next returns whether an operation may come next, and the state after it.
//
// A call with an unknown outcome never returns, so Porcupine may place it anywhere after its
// start. Before theEnd, it takes effect. After theEnd, it was lost or refused.
func next(current, input, _ any) (bool, any) {
	before := current.(state)
	c, isCall := input.(call)
	if !isCall || before.isOver {
		return true, state{isOver: true}
	}
	after := state{maps.Clone(before.keys), maps.Clone(before.sessions), before.budget, false}
	if c.End == never {
		after.budget--
	}
	for _, each := range c.Steps {
		if !after.apply(each) {
			return c.IsRefused, before
		}
	}
	return !c.IsRefused && after.budget >= 0, after
}

func equal(one, other any) bool {
	a, b := one.(state), other.(state)
	return a.budget == b.budget && a.isOver == b.isOver &&
		maps.Equal(a.keys, b.keys) && maps.Equal(a.sessions, b.sessions)
}

var seed = maphash.MakeSeed()

func hash(current any) (sum uint64) {
	for key, each := range current.(state).keys {
		sum += maphash.String(seed, key+each.value+each.holder)
	}
	return sum
}

// withoutIdleExpiries drops the possible end of each session that never tries to lock a key. No
// call can notice whether such a session lives.
func withoutIdleExpiries(calls []call) []call {
	locks := map[string]bool{}
	for _, c := range calls {
		for _, each := range c.Steps {
			locks[each.Session] = locks[each.Session] || each.Verb == "lock"
		}
	}
	return slices.DeleteFunc(calls, func(c call) bool {
		first := c.Steps[0]
		return c.End == never && len(c.Steps) == 1 && first.Verb == "destroy" && !locks[first.Session]
	})
}

// judge first lets no call with an unknown outcome take effect, then one, and so on. Few of these
// calls do, and a search that may use all of them at once often takes minutes. An order that was
// found within any budget is a valid order. "Illegal" is only final when the budget covers all.
func judge(calls []call, timeout time.Duration) porcupine.CheckResult {
	var operations []porcupine.Operation
	unknown, last := 0, int64(0)
	for _, c := range calls {
		operations = append(operations, porcupine.Operation{Input: c, Call: c.Start, Return: c.End})
		if c.End == never {
			unknown++
		} else {
			last = max(last, c.End)
		}
	}
	operations = append(operations, porcupine.Operation{Input: theEnd{}, Call: last + 1, Return: never})
	deadline := time.Now().Add(timeout)
	for budget := 0; ; budget++ {
		first := state{map[string]entry{}, map[string]bool{}, budget, false}
		model := porcupine.Model{Init: func() any { return first }, Step: next, Equal: equal, Hash: hash}
		left := max(time.Until(deadline), 1) // 0 would mean no limit
		verdict := porcupine.CheckOperationsTimeout(model, operations, left)
		if verdict != porcupine.Illegal || budget == unknown {
			return verdict
		}
	}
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
		verdicts[name] = judge(withoutIdleExpiries(calls), *timeout)
	}
	if err := json.NewEncoder(os.Stdout).Encode(verdicts); err != nil {
		log.Fatal(err)
	}
}
