"""Run queues, periodic tasks and the check for lost wake-ups."""

import pytest

from redraft.node.base.scheduler import RunQueue, Scheduler


def test_a_task_runs_once_however_often_it_is_scheduled():
    queue, runs = RunQueue(), []
    first, second = queue.task(lambda: runs.append(1)), queue.task(lambda: runs.append(2))
    for schedule in (second, first, second):
        schedule()
    queue.run()
    assert (runs, queue) == ([2, 1], {})


def test_tasks_that_schedule_each_other_end_the_phase():
    queue, runs = RunQueue(), []
    first = queue.task(lambda: (runs.append(1), second()))
    second = queue.task(lambda: (runs.append(2), first()))
    first()
    queue.run()
    assert (runs, len(queue)) == ([1, 2], 1)


def test_a_task_stays_scheduled_while_it_has_work():
    queue, work = RunQueue(), [1, 2]
    queue.task(work.pop, lambda: work)()
    queue.run()
    assert queue
    queue.run()
    assert not queue


def test_work_that_is_not_scheduled_is_a_lost_wake_up():
    scheduler, work = Scheduler(), []
    schedule = scheduler.background.task(work.pop, lambda: work)
    scheduler.check()
    work.append(1)
    with pytest.raises(AssertionError, match="lost wake-up"):
        scheduler.check()
    schedule()
    scheduler.check()


def test_a_minor_tick_runs_a_periodic_task_only_after_a_write():
    scheduler, runs = Scheduler(), []
    scheduler.periodic(lambda: runs.append("disk"))
    scheduler.periodic(lambda: runs.append("memory"), after_writes=True)
    scheduler.run_raft_tick(is_minor=True)
    assert runs == []
    scheduler.on_written()
    scheduler.run_raft_tick(is_minor=True)
    scheduler.run_raft_tick(is_minor=False)
    assert runs == ["memory", "disk", "memory"]
