//go:build e2e

package compose

import (
	"strings"
	"testing"
)

// postgresServices has clients whose first instruction is to connect. PostgreSQL then looks up the name of the client's address, and
// the addresses of that name. So the server's host must know both when the client starts.
const postgresServices = `
services:
  db:
    image: postgres
    command: [sh, -c, "echo host all all shop_client_1.shop_default trust >/etc/pg_hba.conf; exec /start"]
  client: &client
    image: postgres
    command: [psql, --host, db, --username, postgres, -Atc, "select 'admitted'"]
  stranger: *client`

func admitByName(t *testing.T, first, second *host, network string) {
	// The client races with the news of its own start, and one win can be luck.
	const rounds = 5

	p := first.newProject("shop", withNetwork(postgresServices, network))
	db, client, stranger := p.container("db"), p.container("client"), p.container("stranger")
	first.showLogsOnFailure(db)
	first.up(p, "db")
	first.Until("docker exec %s pg_isready --host 127.0.0.1", db)
	second.awaitNetwork(p)

	for round := 1; round <= rounds; round++ {
		second.up(p, "client")
		if printed := second.outcome(client); printed != "admitted" {
			t.Fatalf("client %d of %d prints: %s", round, rounds, printed)
		}
		second.Sh("docker rm %s", client)
	}

	// The stranger can get the address that the client has just had.
	second.up(p, "stranger")
	if printed := second.outcome(stranger); !strings.Contains(printed, "no pg_hba.conf entry") {
		t.Fatalf("the stranger prints: %s", printed)
	}
	// The server also refuses a client whose name it cannot find.
	first.Until(`docker logs %s 2>&1 | grep 'resolved to "%s.%s"'`, db, stranger, p.network())
}

// outcome waits until a container ends, and returns what it has printed.
func (h *host) outcome(container string) string {
	h.t.Helper()
	return h.Sh("docker wait %[1]s >/dev/null; docker logs %[1]s", container)
}
