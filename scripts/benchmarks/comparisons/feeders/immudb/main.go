// Hands records to an immudb server, and says how fast: feed-immudb RECORDS SECONDS BATCH WRITERS PORT.
package main

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"log"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/codenotary/immudb/pkg/api/schema"
	immudb "github.com/codenotary/immudb/pkg/client"
)

const aloneCount = 50

type result struct {
	Records int       `json:"records"`
	Seconds float64   `json:"seconds"`
	AloneMS []float64 `json:"alone_ms"`
}

func main() {
	records := read(os.Args[1])
	seconds, batch, writers, port := number(os.Args[2]), number(os.Args[3]), number(os.Args[4]), number(os.Args[5])
	ctx := context.Background()
	directory, err := os.MkdirTemp("", "ledgerd-bench-immudb-")
	check(err)
	defer os.RemoveAll(directory)
	options := immudb.DefaultOptions().WithAddress("127.0.0.1").WithPort(port).WithDir(directory)
	client := immudb.NewClient().WithOptions(options)
	check(client.OpenSession(ctx, []byte("immudb"), []byte("immudb"), "defaultdb"))
	database := "batches" + strconv.Itoa(batch)
	// The index's MaxBulkSize stays at 1: with 100, version 1.10.0 did not find the first key afterwards.
	_, err = client.CreateDatabaseV2(ctx, database, &schema.DatabaseNullableSettings{
		// The default refuses more than 30 writers.
		MaxConcurrency: &schema.NullableUint32{Value: uint32(writers + 1)},
	})
	check(err)
	check(client.CloseSession(ctx))
	check(client.OpenSession(ctx, []byte("immudb"), []byte("immudb"), database))
	// It returns once the records are on disk, without waiting for the index.
	write := func(run int64, first, count int) {
		pairs := make([]*schema.KeyValue, count)
		for i := range pairs {
			pairs[i] = &schema.KeyValue{Key: key(run, first+i), Value: records[first+i]}
		}
		_, err := client.SetAll(ctx, &schema.SetRequest{KVs: pairs, NoWait: true})
		check(err)
	}

	found := result{}
	for i := 0; i < aloneCount; i++ {
		began := time.Now()
		write(0, i, 1)
		found.AloneMS = append(found.AloneMS, float64(time.Since(began).Microseconds())/1000)
	}

	var next, taken atomic.Int64
	var all sync.WaitGroup
	run := time.Now().UnixNano()
	began := time.Now()
	for w := 0; w < writers; w++ {
		all.Add(1)
		go func() {
			defer all.Done()
			for time.Since(began) < time.Duration(seconds)*time.Second {
				first := int(next.Add(int64(batch))) - batch
				if first+batch > len(records) {
					return
				}
				write(run, first, batch)
				taken.Add(int64(batch))
			}
		}()
	}
	all.Wait()
	// This read waits for the index, which is part of the job.
	_, err = client.Get(ctx, key(run, 0))
	check(err)
	found.Records, found.Seconds = int(taken.Load()), time.Since(began).Seconds()
	check(json.NewEncoder(os.Stdout).Encode(found))
}

// key returns 16 bytes, as long as the ledger's key of a record.
func key(run int64, index int) []byte {
	found := binary.BigEndian.AppendUint64(nil, uint64(run))
	return binary.BigEndian.AppendUint64(found, uint64(index))
}

// read returns the records of a file: before each, its length in four bytes.
func read(path string) [][]byte {
	data, err := os.ReadFile(path)
	check(err)
	var records [][]byte
	for len(data) > 0 {
		size := binary.BigEndian.Uint32(data)
		records = append(records, data[4:4+size])
		data = data[4+size:]
	}
	return records
}

func number(text string) int {
	found, err := strconv.Atoi(text)
	check(err)
	return found
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
