// CometBFT with the cheapest application that does the job: it stores nothing beyond the blocks, and emits no events.
//
// A transaction is a member's number in one byte, a P-256 signature of the rest, and the records. If a node's directory
// has config/members.json, with the members' public keys, the node verifies each signature once. Otherwise it verifies none.
package main

import (
	"context"
	"crypto/ecdsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/asn1"
	"encoding/json"
	"errors"
	"math/big"
	"os"
	"path/filepath"
	"sync"

	abci "github.com/cometbft/cometbft/abci/types"
	"github.com/cometbft/cometbft/cmd/cometbft/commands"
	"github.com/cometbft/cometbft/config"
	"github.com/cometbft/cometbft/libs/cli"
	"github.com/cometbft/cometbft/libs/log"
	"github.com/cometbft/cometbft/node"
	"github.com/cometbft/cometbft/p2p"
	"github.com/cometbft/cometbft/privval"
	"github.com/cometbft/cometbft/proxy"
)

const (
	scalarBytes = 32
	headBytes   = 1 + 2*scalarBytes
	codeForged  = 1
)

type verifyingApplication struct {
	abci.BaseApplication
	members []*ecdsa.PublicKey
	lock    sync.Mutex
	// The hashes of the transactions that the pool has verified, until they are in a block.
	pooled map[[sha256.Size]byte]bool
}

func (app *verifyingApplication) hasValidSignature(tx []byte) bool {
	if len(tx) < headBytes || int(tx[0]) >= len(app.members) {
		return false
	}
	signature, err := asn1.Marshal([]*big.Int{
		new(big.Int).SetBytes(tx[1 : 1+scalarBytes]),
		new(big.Int).SetBytes(tx[1+scalarBytes : headBytes]),
	})
	digest := sha256.Sum256(tx[headBytes:])
	return err == nil && ecdsa.VerifyASN1(app.members[tx[0]], digest[:], signature)
}

// accept verifies a transaction unless this node has done so before.
func (app *verifyingApplication) accept(tx []byte) bool {
	hash := sha256.Sum256(tx)
	app.lock.Lock()
	isKnown := app.pooled[hash]
	app.lock.Unlock()
	if isKnown {
		return true
	}
	if !app.hasValidSignature(tx) {
		return false
	}
	app.lock.Lock()
	app.pooled[hash] = true
	app.lock.Unlock()
	return true
}

func (app *verifyingApplication) CheckTx(_ context.Context, request *abci.RequestCheckTx) (*abci.ResponseCheckTx, error) {
	if app.accept(request.Tx) {
		return &abci.ResponseCheckTx{Code: abci.CodeTypeOK}, nil
	}
	return &abci.ResponseCheckTx{Code: codeForged}, nil
}

func (app *verifyingApplication) ProcessProposal(ctx context.Context, request *abci.RequestProcessProposal) (*abci.ResponseProcessProposal, error) {
	for _, tx := range request.Txs {
		if !app.accept(tx) {
			return &abci.ResponseProcessProposal{Status: abci.ResponseProcessProposal_REJECT}, nil
		}
	}
	return app.BaseApplication.ProcessProposal(ctx, request)
}

func (app *verifyingApplication) FinalizeBlock(ctx context.Context, request *abci.RequestFinalizeBlock) (*abci.ResponseFinalizeBlock, error) {
	for _, tx := range request.Txs {
		hash := sha256.Sum256(tx)
		app.lock.Lock()
		delete(app.pooled, hash)
		app.lock.Unlock()
	}
	return app.BaseApplication.FinalizeBlock(ctx, request)
}

func openApplication(home string) (abci.Application, error) {
	text, err := os.ReadFile(filepath.Join(home, "config", "members.json"))
	if errors.Is(err, os.ErrNotExist) {
		return abci.NewBaseApplication(), nil
	} else if err != nil {
		return nil, err
	}
	var encodedKeys [][]byte
	if err := json.Unmarshal(text, &encodedKeys); err != nil {
		return nil, err
	}
	app := &verifyingApplication{pooled: map[[sha256.Size]byte]bool{}}
	for _, encoded := range encodedKeys {
		key, err := x509.ParsePKIXPublicKey(encoded)
		if err != nil {
			return nil, err
		}
		app.members = append(app.members, key.(*ecdsa.PublicKey))
	}
	return app, nil
}

func openNode(settings *config.Config, logger log.Logger) (*node.Node, error) {
	app, err := openApplication(settings.RootDir)
	if err != nil {
		return nil, err
	}
	nodeKey, err := p2p.LoadNodeKey(settings.NodeKeyFile())
	if err != nil {
		return nil, err
	}
	return node.NewNode(
		settings,
		privval.LoadFilePV(settings.PrivValidatorKeyFile(), settings.PrivValidatorStateFile()),
		nodeKey,
		// With the default client, the pool's checks and consensus would wait for one lock.
		proxy.NewConnSyncLocalClientCreator(app),
		node.DefaultGenesisDocProviderFunc(settings),
		config.DefaultDBProvider,
		node.DefaultMetricsProvider(settings.Instrumentation),
		logger,
	)
}

func main() {
	root := commands.RootCmd
	root.AddCommand(commands.NewRunNodeCmd(openNode), commands.ShowNodeIDCmd, commands.TestnetFilesCmd)
	if err := cli.PrepareBaseCmd(root, "CMT", ".").Execute(); err != nil {
		os.Exit(1)
	}
}
