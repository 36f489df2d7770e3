package api_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/overlayd/overlayd/controlplane/api"
	"github.com/overlayd/overlayd/controlplane/api/apitest"
	overlaydv1 "github.com/overlayd/overlayd/controlplane/api/overlayd/v1"
)

// Create a network, and tell a name that is taken from other failures.
func Example() {
	socket, stop := startDaemon() // a real daemon listens on /run/overlayd/overlayd.sock
	defer stop()

	ctx, client := context.Background(), api.NewClient(socket)
	defer client.Close()
	request := &overlaydv1.CreateNetworkRequest{Name: "blue", Subnets: []string{"10.42.0.0/24"}}
	created, err := client.CreateNetwork(ctx, request)
	if err != nil {
		log.Fatal(api.Message(err))
	}
	fmt.Println(created.Network.Name, created.Network.Vni, created.Network.Subnets)

	_, err = client.CreateNetwork(ctx, request)
	if kind, field := api.Info(err); kind == api.Exists {
		fmt.Println("already taken:", field)
	}
	// Output:
	// blue 4096 [10.42.0.0/24]
	// already taken: name
}

// startDaemon serves the API for a cluster in memory.
func startDaemon() (path string, stop func()) {
	dir, err := os.MkdirTemp("", "overlayd")
	if err != nil {
		log.Fatal(err)
	}
	socket, err := api.Listen(filepath.Join(dir, "api.sock"))
	if err != nil {
		log.Fatal(err)
	}
	cluster := apitest.NewCluster(time.Now(), apitest.ClusterContent{ID: "example"})
	server, err := api.NewServer(apitest.New(apitest.Content{}), cluster, slog.New(slog.DiscardHandler))
	if err != nil {
		log.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error)
	go func() { done <- server.Serve(ctx, socket) }()
	return socket.Path(), func() {
		cancel()
		if err := errors.Join(<-done, os.RemoveAll(dir)); err != nil {
			log.Fatal(err)
		}
	}
}
