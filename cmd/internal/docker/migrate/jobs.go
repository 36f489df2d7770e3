package migrate

import (
	"cmp"
	"fmt"
)

// Any update runs a job again, so a job stays on its networks unless the operator asks for that. Its servers leave them.

// schedulerPrefix begins the labels with which swarm-cronjob runs a service again. It does so by an update, and not by a deployment.
const schedulerPrefix = "swarm.cronjob."

func (p *planner) planJobs() {
	var steps []Step
	for i, s := range p.affected {
		if s.job() && p.RerunJobs && p.onSource(s) {
			steps = append(steps, Step{Name: s.Spec.Name, Group: i, service: s, edit: p.replace})
		}
	}
	p.add(Rerun, steps)
}

func (p *planner) compareJobs() {
	for _, s := range p.affected {
		if !s.job() || !p.onSource(s) {
			continue
		}
		name, servers := s.Spec.Name, namesOf(p.serversOf(s))
		holds := fmt.Sprintf("the job %s reaches %s", name, cmp.Or(servers, "the services of its network"))
		switch {
		case p.RerunJobs:
			p.keeps(jobKind, name, holds)
		case p.InPlace:
			p.refuse("the job %s has to leave its network, and Docker runs a job again after any update: "+
				"pass --rerun-jobs, or remove it with `docker service rm %[1]s` until its next deployment", name)
		case p.strands(s):
			p.changes(jobKind, name, holds, "it would stay on its network, and its next run would not",
				"pass --rerun-jobs, which moves it and runs it again")
		}
	}
}

// strands reports whether a job is likely to run again without the deployment that would move it, and to miss its servers then.
func (p *planner) strands(job *service) bool {
	if p.RerunJobs {
		return false
	}
	serversLeave := false
	for _, s := range p.affected {
		serversLeave = serversLeave || !s.job() && p.onSource(s) && p.shareNetwork(s, job)
	}
	scheduled := hasLabelBelow(&job.Spec, schedulerPrefix)
	byHand := job.Spec.stack() == "" && len(p.serversOf(job)) > 0
	return serversLeave && (scheduled || byHand)
}

// warnOfJob covers a job that is not known to run again.
func (p *planner) warnOfJob(s *service) {
	if !p.RerunJobs && !p.strands(s) {
		p.warn("The job %s stays on its network, because an update runs a job again. It does not reach the services that have moved "+
			"until its next `docker stack deploy`. --rerun-jobs moves it now.", s.Spec.Name)
	}
}
