// Adds records to a log of Tessera's on disk, and says how fast: feed-tessera RECORDS SECONDS BATCH.
package main

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"encoding/json"
	"log"
	"os"
	"strconv"
	"syscall"
	"time"

	"github.com/transparency-dev/tessera"
	"github.com/transparency-dev/tessera/storage/posix"
	"golang.org/x/mod/sumdb/note"
)

const (
	aloneCount = 10
	// How often the log signs what it has: as often as it allows.
	checkpoints = 100 * time.Millisecond
	// How long an entry waits for others. Under load, a batch is full sooner.
	batchAge = 50 * time.Millisecond
	// Entries that are on their way to disk.
	waitingMax = 16384
)

type result struct {
	Records int       `json:"records"`
	Seconds float64   `json:"seconds"`
	CPU     float64   `json:"cpu_s"`
	AloneMS []float64 `json:"alone_ms"`
}

func main() {
	records := read(os.Args[1])
	seconds, batch := number(os.Args[2]), number(os.Args[3])
	ctx := context.Background()
	directory, err := os.MkdirTemp("", "ledgerd-bench-tessera-")
	check(err)
	defer os.RemoveAll(directory)
	driver, err := posix.New(ctx, posix.Config{Path: directory})
	check(err)
	options := tessera.NewAppendOptions().
		WithCheckpointSigner(signer()).
		WithCheckpointInterval(checkpoints).
		WithBatching(uint(batch), batchAge).
		WithPushback(1 << 20)
	appender, shutdown, reader, err := tessera.NewAppender(ctx, driver, options)
	check(err)
	published := tessera.NewPublicationAwaiter(ctx, reader.ReadCheckpoint, 10*time.Millisecond)
	await := func(future tessera.IndexFuture) {
		_, _, err := published.Await(ctx, future)
		check(err)
	}

	found := result{}
	for i := 0; i < aloneCount; i++ {
		// Each comes at another moment between two checkpoints.
		time.Sleep(checkpoints + checkpoints*time.Duration(i)/aloneCount)
		began := time.Now()
		await(appender.Add(ctx, tessera.NewEntry(records[i])))
		found.AloneMS = append(found.AloneMS, float64(time.Since(began).Microseconds())/1000)
	}

	waiting := make(chan tessera.IndexFuture, waitingMax)
	last := make(chan tessera.IndexFuture)
	go func() {
		var future tessera.IndexFuture
		for future = range waiting {
			_, err := future()
			check(err)
		}
		last <- future
	}()
	began, used := time.Now(), cpu()
	for _, record := range records[aloneCount:] {
		if time.Since(began) > time.Duration(seconds)*time.Second {
			break
		}
		waiting <- appender.Add(ctx, tessera.NewEntry(record))
		found.Records++
	}
	close(waiting)
	await(<-last)
	found.Seconds, found.CPU = time.Since(began).Seconds(), cpu()-used
	check(shutdown(ctx))
	check(json.NewEncoder(os.Stdout).Encode(found))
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

func signer() note.Signer {
	key, _, err := note.GenerateKey(rand.Reader, "bench")
	check(err)
	found, err := note.NewSigner(key)
	check(err)
	return found
}

func cpu() float64 {
	var usage syscall.Rusage
	check(syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano()).Seconds()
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
