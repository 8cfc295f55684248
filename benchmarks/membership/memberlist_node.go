// One member of a memberlist cluster with shortened timeouts, which logs who joins and who fails.
//
// Usage: memberlist_node NAME ADDRESS [CONTACT]
package main

import (
	"log"
	"math/rand"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/hashicorp/memberlist"
)

// events logs in serf's words, so that one parser reads both. No member leaves on purpose, so one that is gone has failed.
type events struct{}

func (events) NotifyJoin(node *memberlist.Node)  { log.Print("EventMemberJoin: ", node.Name) }
func (events) NotifyLeave(node *memberlist.Node) { log.Print("EventMemberFailed: ", node.Name) }
func (events) NotifyUpdate(*memberlist.Node)     {}

func main() {
	if len(os.Args) < 3 {
		log.Fatal("usage: memberlist_node NAME ADDRESS [CONTACT]")
	}
	hangups := make(chan os.Signal, 1)
	signal.Notify(hangups, syscall.SIGHUP)

	config := memberlist.DefaultLANConfig()
	config.Name = os.Args[1]
	config.BindAddr = os.Args[2]
	config.Events = events{}
	config.ProbeInterval = 200 * time.Millisecond
	config.ProbeTimeout = 100 * time.Millisecond
	config.GossipInterval = 50 * time.Millisecond
	config.SuspicionMult = 2
	config.SuspicionMaxTimeoutMult = 3

	list, err := memberlist.Create(config)
	if err != nil {
		log.Fatal(err)
	}
	for contacts := os.Args[3:]; len(contacts) > 0; time.Sleep(200 * time.Millisecond) {
		if _, err := list.Join(contacts); err == nil {
			break
		}
	}
	// A join exchanges the whole table, so SIGHUP makes this member catch up on gossip that it has missed.
	for range hangups {
		members := list.Members()
		if _, err := list.Join([]string{members[rand.Intn(len(members))].Address()}); err != nil {
			log.Print(err)
		}
	}
}
