package main

import (
	"bytes"
	"encoding/binary"
	"math/rand"
	"net/http"
	"time"
)

// etcd reads (GET) or writes (PUT) the key Path by gRPC. A Path that ends with "/" is a prefix, and a
// Batch is a transaction. The field numbers are those of api/etcdserverpb/rpc.proto in etcd's repository.
func etcd() {
	path, body, expect := parse(job.Path), parse(job.Body), parse(job.Expect)
	put := func(i int) []byte { return withField(withField(nil, 1, path.fill(nil, i, i)), 2, body.fill(nil, i, i)) }
	drive(func(int) func(int) bool {
		c := newEtcdClient()
		return func(i int) bool {
			if job.Method == "GET" {
				r := rand.Intn(job.N)
				key := path.fill(nil, i, r)
				return c.call("Range", rangeOf(key)) && isExpected(string(key), c.reply.Bytes(), expect.fill(nil, i, r))
			}
			if job.Batch == 0 {
				return c.call("Put", put(i))
			}
			var txn []byte
			for k := range job.Batch {
				txn = withField(txn, 2, withField(nil, 2, put(i*job.Batch+k)))
			}
			return c.call("Txn", txn)
		}
	})
}

// rangeOf asks for a serializable read: like our default read, it needs no round of consensus.
func rangeOf(key []byte) []byte {
	request := withField([]byte{7 << 3, 1}, 1, key)
	if folder, found := bytes.CutSuffix(key, []byte("/")); found {
		return withField(request, 2, []byte(string(folder)+"0")) // "0" follows "/"
	}
	return request
}

// withField appends a field of bytes to a message of Protocol Buffers.
func withField(message []byte, number byte, value []byte) []byte {
	return append(binary.AppendUvarint(append(message, number<<3|2), uint64(len(value))), value...)
}

// An etcdClient is one connection of HTTP/2.
type etcdClient struct {
	http.Client
	reply bytes.Buffer
}

func newEtcdClient() *etcdClient {
	transport := &http.Transport{Protocols: new(http.Protocols), DisableCompression: true}
	transport.Protocols.SetUnencryptedHTTP2(true)
	return &etcdClient{Client: http.Client{Transport: transport, Timeout: 30 * time.Second}}
}

func (c *etcdClient) call(method string, message []byte) bool {
	frame := append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(message))), message...)
	resp, err := c.Post("http://"+job.Addr+"/etcdserverpb.KV/"+method, "application/grpc", bytes.NewReader(frame))
	if err != nil {
		fail("%s: %v", method, err)
		return false
	}
	defer resp.Body.Close()
	c.reply.Reset()
	size, err := c.reply.ReadFrom(resp.Body)
	if err != nil || resp.Trailer.Get("Grpc-Status") != "0" {
		fail("%s: %v %v %v", method, err, resp.Header, resp.Trailer)
		return false
	}
	nBytes.Add(size)
	return true
}
