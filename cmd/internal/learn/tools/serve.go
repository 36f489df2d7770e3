package tools

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"

	"github.com/spf13/cobra"
)

// inheritedEnv marks the background process of serve, which has its sockets as descriptors 3 and 4.
const inheritedEnv = "OVERLAYD_LEARN_SERVING"

// Serve returns the command serve.
func Serve() *cobra.Command {
	return &cobra.Command{
		Use:   "serve PORT",
		Short: "start a web server and a UDP echo server in the background",
		Long: "serve listens on a TCP and UDP port, and returns when it is ready. GET / says which address asked, GET /N sends N bytes,\n" +
			"and PUT or POST counts the bytes of an upload. UDP datagrams are sent back.",
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if os.Getenv(inheritedEnv) != "" {
				return serve(cmd)
			}
			port, err := strconv.ParseUint(args[0], 10, 16)
			if err != nil || port == 0 {
				return fmt.Errorf("%q is no port: give a number from 1 to 65535", args[0])
			}
			return startServer(int(port))
		},
	}
}

func startServer(port int) error {
	var config net.ListenConfig
	config.SetMultipathTCP(false)
	stream, errTCP := config.Listen(context.Background(), "tcp", ":"+strconv.Itoa(port))
	datagrams, errUDP := net.ListenUDP("udp", &net.UDPAddr{Port: port})
	if err := cmp.Or(errTCP, errUDP); err != nil {
		return fmt.Errorf("%w: choose another port", err)
	}
	tcp, errTCP := stream.(*net.TCPListener).File()
	udp, errUDP := datagrams.File()
	if err := cmp.Or(errTCP, errUDP); err != nil {
		return err
	}
	server := &exec.Cmd{Path: "/proc/self/exe", Args: os.Args, Env: append(os.Environ(), inheritedEnv+"=1"),
		ExtraFiles: []*os.File{tcp, udp}, SysProcAttr: &syscall.SysProcAttr{Setsid: true}}
	return server.Start()
}

func serve(cmd *cobra.Command) error {
	tcp, udp := os.NewFile(3, "tcp"), os.NewFile(4, "udp")
	stream, errTCP := net.FileListener(tcp)
	datagrams, errUDP := net.FilePacketConn(udp)
	if err := cmp.Or(errTCP, errUDP, tcp.Close(), udp.Close()); err != nil {
		return err
	}
	context.AfterFunc(cmd.Context(), func() { stream.Close() })
	go func() {
		for buf := make([]byte, 1<<16); ; {
			if n, from, err := datagrams.ReadFrom(buf); err == nil {
				_, _ = datagrams.WriteTo(buf[:n], from) // the client sees the loss
			}
		}
	}()
	return http.Serve(stream, http.HandlerFunc(respond))
}

func respond(w http.ResponseWriter, r *http.Request) {
	host, _ := os.Hostname()
	size, err := strconv.ParseUint(strings.TrimPrefix(r.URL.Path, "/"), 10, 40)
	switch {
	case r.Method == http.MethodPut || r.Method == http.MethodPost:
		n, _ := io.Copy(io.Discard, r.Body)
		fmt.Fprintf(w, "%s received %d bytes\n", host, n)
	case err != nil:
		fmt.Fprintf(w, "hello from %s to %s\n", host, r.RemoteAddr)
	default:
		w.Header().Set("Content-Length", strconv.FormatUint(size, 10))
		line := []byte(strings.Repeat(strings.Repeat("x", 63)+"\n", 512))
		for err == nil && size > 0 {
			n := min(size, uint64(len(line)))
			_, err = w.Write(line[:n])
			size -= n
		}
	}
}
