package main

import (
	"encoding/base64"
	"fmt"
	"regexp"
	"strconv"
)

// A template has fields such as <<i/30%5+1>>: i counts, r is random below N, u never repeats.
// <<r|v>> is the start of key r's value, <<r|b>> the same in base64, <<r|l>> entry r of the list.
type template []func(b []byte, i, r int) []byte

var field, step = regexp.MustCompile(`<<([iru])([-+*/%0-9]*)(?:\|(.))?>>`), regexp.MustCompile(`[-+*/%]\d+`)

func parse(s string) (t template) {
	for s != "" {
		m := field.FindStringSubmatchIndex(s)
		text := s
		if m != nil {
			text = s[:m[0]]
		}
		t = append(t, func(b []byte, _, _ int) []byte { return append(b, text...) })
		if m == nil {
			break
		}
		name, steps, form := s[m[2]], step.FindAllString(s[m[4]:m[5]], -1), s[m[1]-3]
		s = s[m[1]:]
		t = append(t, func(b []byte, i, r int) []byte {
			v := i
			if name == 'r' {
				v = r
			} else if name == 'u' {
				v = int(unique.Add(1))
			}
			for _, st := range steps {
				n, _ := strconv.Atoi(st[1:])
				switch st[0] {
				case '+':
					v += n
				case '*':
					v *= n
				case '/':
					v /= n
				case '%':
					v %= n
				}
			}
			switch form {
			case 'v':
				return fmt.Appendf(b, "%011d;", v)
			case 'b':
				return base64.StdEncoding.AppendEncode(b, fmt.Appendf(nil, "%011d;", v))
			case 'l':
				return append(b, job.List[v]...)
			}
			return strconv.AppendInt(b, int64(v), 10)
		})
	}
	return
}

func (t template) fill(b []byte, i, r int) []byte {
	for _, part := range t {
		b = part(b, i, r)
	}
	return b
}
