package robustness

import (
	"net"
	"regexp"
	"strconv"
	"sync"
	"sync/atomic"

	"github.com/stretchr/testify/require"
)

// Every request that carries raft messages or a snapshot names its sender.
var senderHeader = regexp.MustCompile(`(?i)\r\nX-Server-From: ([0-9a-f]+)\r\n`)

// A network is a TCP proxy in front of each member's peer port. A blocked direction holds its bytes and the closing of
// its connections, so the members see only silence.
type network struct {
	mutex   sync.Mutex
	changed *sync.Cond
	// isBlocked gets member IDs, and 0 for a dialer that has not named itself.
	isBlocked func(from, to uint64) bool
	// drops counts the times that the held bytes were dropped.
	drops int
}

// startProxies changes the members' peer URLs, so it must precede their first start.
func startProxies(c *cluster) *network {
	n := &network{}
	n.changed = sync.NewCond(&n.mutex)
	c.t.Cleanup(n.dropAndHeal)
	for _, m := range c.members {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		require.NoError(c.t, err)
		c.t.Cleanup(func() { listener.Close() })
		m.peerURL = "http://" + listener.Addr().String()
		go func() {
			for {
				connection, err := listener.Accept()
				if err != nil {
					return
				}
				go n.serve(connection, m)
			}
		}()
	}
	return n
}

func (n *network) block(isBlocked func(from, to uint64) bool) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	n.isBlocked = isBlocked
	n.changed.Broadcast()
}

func (n *network) isolate(m *member) {
	n.block(func(from, to uint64) bool { return from == m.id.Load() || to == m.id.Load() })
}

// heal delivers the held bytes.
func (n *network) heal() {
	n.block(nil)
}

// dropAndHeal closes the connections that hold bytes, which loses their messages.
func (n *network) dropAndHeal() {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	n.isBlocked = nil
	n.drops++
	n.changed.Broadcast()
}

func (n *network) serve(incoming net.Conn, m *member) {
	outgoing, err := net.Dial("tcp", m.peerAddress)
	if err != nil {
		incoming.Close()
		return
	}
	var dialer atomic.Uint64
	go forward(outgoing, incoming, func([]byte) bool { return n.admit(m.id.Load(), dialer.Load()) })
	forward(incoming, outgoing, func(data []byte) bool {
		if dialer.Load() == 0 {
			if match := senderHeader.FindSubmatch(data); match != nil {
				id, _ := strconv.ParseUint(string(match[1]), 16, 64)
				dialer.Store(id)
			}
		}
		return n.admit(dialer.Load(), m.id.Load())
	})
}

func forward(source, destination net.Conn, admit func([]byte) bool) {
	defer source.Close()
	defer destination.Close()
	buffer := make([]byte, 64<<10)
	for {
		count, err := source.Read(buffer)
		if !admit(buffer[:count]) || err != nil {
			return
		}
		if _, err = destination.Write(buffer[:count]); err != nil {
			return
		}
	}
}

// admit waits while the direction is blocked, and reports whether its bytes are to be delivered.
func (n *network) admit(from, to uint64) bool {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	drops := n.drops
	for n.drops == drops && n.isBlocked != nil && n.isBlocked(from, to) {
		n.changed.Wait()
	}
	return n.drops == drops
}
