package docker

import (
	"archive/tar"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"path/filepath"

	"github.com/overlayd/overlayd/cmd/internal/dockerapi"
)

// SwarmDriver is the name of the managed plugin, and of the driver that it is. Swarm takes no driver that is a mere socket. It
// must not be called as that is, or the engine would find neither.
const SwarmDriver = "overlayd/net:1"

// Where things are in the managed plugin. The engine expects its socket in the first folder.
const (
	managedFolder  = "/run/docker/plugins"
	managedSocket  = "net.sock"
	managedHost    = "/host" // the folder of the socket on which overlayd listens
	managedProgram = "/overlayd-swarm"
)

// InstallSwarm has the engine that listens on a socket run the managed plugin. relay is its program, overlayd-swarm; driver is the
// socket on which overlayd answers the engine. A plugin that is there is enabled, and stays as it is.
func InstallSwarm(ctx context.Context, socket, driver string, relay []byte) error {
	return install(ctx, SwarmDriver, socket, driver, relay)
}

// InstallStack is InstallSwarm for the plugin overlayd:swarm, which stack files name as their driver.
func InstallStack(ctx context.Context, socket, driver string, relay []byte) error {
	return install(ctx, dockerapi.StackDriver, socket, driver, relay)
}

func install(ctx context.Context, name, socket, driver string, relay []byte) error {
	e := dockerapi.Waking(socket)
	var there struct{ Enabled bool }
	err := e.Do(ctx, http.MethodGet, "/plugins/"+name+"/json", nil, &there)
	switch no, refused := err.(dockerapi.Refusal); {
	case refused && no.Status == http.StatusNotFound:
		archive, err := managedPlugin(name, driver, relay)
		if err != nil {
			return err
		}
		if err := e.Send(ctx, http.MethodPost, "/plugins/create?name="+name, "application/x-tar", bytes.NewReader(archive), nil); err != nil {
			return fmt.Errorf("make the plugin %s: %w", name, err)
		}
	case refused:
		return fmt.Errorf("look for the plugin %s: %w", name, err)
	case err != nil:
		return fmt.Errorf("no Docker engine answers on %s: start it, or give its socket with --engine: %w", socket, err)
	case there.Enabled:
		return nil
	}
	// The timeout holds for each call. It has to exceed callTime, or the engine repeats a slow call without its body.
	if err := e.Do(ctx, http.MethodPost, "/plugins/"+name+"/enable?timeout=30", nil, nil); err != nil {
		return fmt.Errorf("enable the plugin %s: %w", name, err)
	}
	return nil
}

// managedPlugin is the archive from which an engine makes the plugin: a description, and a file system with one program. It has no
// network, no capabilities, and nothing of the host but the folder with the socket of overlayd.
func managedPlugin(name, driver string, relay []byte) ([]byte, error) {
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
		{"rootfs" + managedProgram, 0o755, relay},
	} {
		// The header of a folder is known by the slash at its end.
		if err := w.WriteHeader(&tar.Header{Name: f.name, Mode: f.mode, Size: int64(len(f.body))}); err != nil {
			return nil, err
		}
		if _, err := w.Write(f.body); err != nil {
			return nil, err
		}
	}
	return out.Bytes(), w.Close()
}
