package plugin

import (
	"archive/tar"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"path/filepath"

	"github.com/overlayd/overlayd/cmd/internal/docker/dockerapi"
)

// SwarmDriver is the name of the managed plugin and its driver. Swarm does not accept plain socket drivers. The name
// must differ from the socket driver's, or the engine finds neither.
const SwarmDriver = dockerapi.NetDriver

// Paths inside the managed plugin. The engine expects the plugin's socket in managedFolder.
const (
	managedFolder  = "/run/docker/plugins"
	managedSocket  = "net.sock"
	managedHost    = "/host" // mount point for the directory of overlayd's socket
	managedProgram = "/overlayd-swarm"
)

// InstallSwarm installs and enables the managed plugin in the engine at socket. shim is the overlayd-swarm executable,
// and driver is overlayd's driver socket. An existing plugin is enabled but not replaced.
func InstallSwarm(ctx context.Context, socket, driver string, shim []byte) error {
	return install(ctx, SwarmDriver, socket, driver, shim)
}

// InstallStack is InstallSwarm for the plugin overlayd:swarm, which stack files name as their driver.
func InstallStack(ctx context.Context, socket, driver string, shim []byte) error {
	return install(ctx, dockerapi.StackDriver, socket, driver, shim)
}

func install(ctx context.Context, name, socket, driver string, shim []byte) error {
	e := dockerapi.Waking(socket)
	var there struct{ Enabled bool }
	err := e.Do(ctx, http.MethodGet, "/plugins/"+name+"/json", nil, &there)
	switch no, refused := err.(dockerapi.Refusal); {
	case refused && no.Status == http.StatusNotFound:
		archive, err := managedPlugin(name, driver, shim)
		if err != nil {
			return err
		}
		createPath := "/plugins/create?name=" + name
		if err := e.Send(ctx, http.MethodPost, createPath, "application/x-tar", bytes.NewReader(archive), nil); err != nil {
			return fmt.Errorf("create the plugin %s: %w", name, err)
		}
	case refused:
		return fmt.Errorf("look for the plugin %s: %w", name, err)
	case err != nil:
		advice := dockerapi.Advice(err, "start it, or give its socket with --engine")
		return fmt.Errorf("no Docker engine answers on %s: %s: %w", socket, advice, err)
	case there.Enabled:
		return nil
	}
	// The timeout holds for each call. It has to exceed callTime, or the engine repeats a slow call without its body.
	if err := e.Do(ctx, http.MethodPost, "/plugins/"+name+"/enable?timeout=30", nil, nil); err != nil {
		return fmt.Errorf("enable the plugin %s: %w", name, err)
	}
	return nil
}

// managedPlugin builds the plugin archive: config.json and a root file system with one executable. The plugin has no
// network and no capabilities, and mounts only the directory of overlayd's socket.
func managedPlugin(name, driver string, shim []byte) ([]byte, error) {
	command := []string{managedProgram, filepath.Join(managedFolder, managedSocket), filepath.Join(managedHost, filepath.Base(driver))}
	types := []string{"docker.networkdriver/1.0", "docker.ipamdriver/1.0"}
	if name == dockerapi.StackDriver {
		command, types = append(command, "global"), types[:1]
	}
	config, err := json.Marshal(map[string]any{
		"Description": "Networks of overlayd for the services of a Swarm",
		"Entrypoint":  command,
		"WorkDir":     "/",
		"Interface": map[string]any{
			"Types": types, "Socket": managedSocket,
		},
		"Mounts": []map[string]any{{
			"Name": "overlayd", "Description": "folder of the socket of overlayd", "Type": "bind",
			"Source": filepath.Dir(driver), "Destination": managedHost, "Options": []string{"rbind", "ro"},
		}},
	})
	if err != nil {
		return nil, err
	}
	var out bytes.Buffer
	w := tar.NewWriter(&out)
	for _, f := range []struct {
		name string
		mode int64
		body []byte
	}{
		{"config.json", 0o644, config},
		{"rootfs/", 0o755, nil},
		{"rootfs" + managedHost + "/", 0o755, nil},
		{"rootfs/name", 0o644, []byte(name)}, // Docker refuses a second plugin with the same files
		{"rootfs" + managedProgram, 0o755, shim},
	} {
		// A trailing slash marks a directory.
		if err := w.WriteHeader(&tar.Header{Name: f.name, Mode: f.mode, Size: int64(len(f.body))}); err != nil {
			return nil, err
		}
		if _, err := w.Write(f.body); err != nil {
			return nil, err
		}
	}
	return out.Bytes(), w.Close()
}
