package main

import (
	"bytes"
	"encoding/binary"
	"math/rand"
	"net"
	"sync/atomic"
	"time"
)

// dns asks for services of Size instances. Instance k of service r is on node (r*Size+k)%300, port 10000+r.
func dns() {
	name := parse(job.Path)
	var records, answers atomic.Int64
	drive(func(int) func(int) bool {
		conn, buf := must(net.Dial("udp", job.Addr)), make([]byte, 65536)
		return func(i int) (ok bool) {
			r, id := rand.Intn(job.N), uint16(rand.Int())
			q := append(binary.BigEndian.AppendUint16(nil, id), 1, 0, 0, 1, 0, 0, 0, 0, 0, 0)
			for _, label := range bytes.Split(name.fill(nil, i, r), []byte(".")) {
				q = append(append(q, byte(len(label))), label...)
			}
			q = append(q, 0, 0, byte(job.Qtype), 0, 1)
			at := len(q)
			if job.Edns > 0 {
				q[11], q = 1, append(q, 0, 0, 41, byte(job.Edns>>8), byte(job.Edns), 0, 0, 0, 0, 0, 0)
			}
			conn.SetDeadline(time.Now().Add(5 * time.Second))
			conn.Write(q)
			n, err := conn.Read(buf)
			for err == nil && binary.BigEndian.Uint16(buf) != id {
				n, err = conn.Read(buf)
			}
			count := int(binary.BigEndian.Uint16(buf[6:]))
			if err != nil || buf[3]&15 != 0 || count < 3 {
				fail("dns: %v, rcode %d, %d records", err, buf[3]&15, count)
				return false
			}
			for k := 0; k < count; k++ {
				for buf[at] != 0 && buf[at] < 192 {
					at += int(buf[at]) + 1
				}
				if at++; buf[at-1] >= 192 {
					at++
				}
				data := buf[at+10:]
				if job.Qtype == 1 && (data[0] != 10 || (int(data[2])*250+int(data[3])-1+300-r*job.Size%300)%300 >= job.Size) ||
					job.Qtype == 33 && int(binary.BigEndian.Uint16(data[4:])) != 10000+r || int(buf[at+1]) != job.Qtype {
					fail("dns: a record of another service in the answer for %d", r)
					return false
				}
				at += 10 + int(binary.BigEndian.Uint16(buf[at+8:]))
			}
			records.Add(int64(count))
			answers.Add(1)
			nBytes.Add(int64(n))
			return true
		}
	})
	out["records"] = float64(records.Load()) / float64(max(1, answers.Load()))
}
