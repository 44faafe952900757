# Sidekiq with a worker process, which loads this file for its jobs.

require "sidekiq"
require "sidekiq/api"

WAIT_SECONDS_MAX = 30
JOBS = 100

Redis.silence_deprecations = true
Sidekiq.options[:poll_interval_average] = 0.2

def redis(&block) = Sidekiq.redis(&block)

class Record
  include Sidekiq::Worker

  def perform(name, value) = redis { _1.rpush(name, value) }
end

class Fail
  include Sidekiq::Worker
  sidekiq_options retry: 1
  sidekiq_retry_in { 3600 }

  def perform = raise("this job always fails")
end

class HangOnce
  include Sidekiq::Worker

  def perform = (sleep if redis { _1.incr("starts") } == 1)
end

# The timeout outlasts an idle thread's BRPOP, which could otherwise take the job that is requeued at shutdown.
def start_worker = spawn("sidekiq", "--require", File.expand_path(__FILE__), "--concurrency", "4", "--timeout", "3")

def check(name)
  deadline = Time.now + WAIT_SECONDS_MAX
  until yield
    abort "not ok #{name}" if Time.now > deadline
    sleep 0.05
  end
  puts "ok #{name}"
end

unless Sidekiq.server?
  $stdout.sync = true
  worker = start_worker
  begin
    Record.perform_bulk((1..JOBS).map { ["done", _1] })
    check("each job runs once") { redis { _1.lrange("done", 0, -1) }.map(&:to_i).sort == (1..JOBS).to_a }
    check("the worker sends heartbeats") { Sidekiq::ProcessSet.new.size == 1 }
    Record.perform_in(0.5, "scheduled", 1)
    check("a scheduled job runs") { redis { _1.llen("scheduled") } == 1 }
    Fail.perform_async
    check("a failed job awaits its retry") { Sidekiq::RetrySet.new.size == 1 }
    Sidekiq::RetrySet.new.each(&:add_to_queue)
    check("a job without retries is dead") { Sidekiq::DeadSet.new.size == 1 }
    HangOnce.perform_async
    check("a worker holds a job") { redis { _1.get("starts") } == "1" }
    Process.kill("TERM", worker)
    Process.wait(worker)
    worker = start_worker
    check("the job of a stopped worker runs again") { redis { _1.get("starts") } == "2" }
    check("statistics count the jobs") { Sidekiq::Stats.new.then { _1.processed > JOBS && _1.enqueued.zero? } }
  ensure
    Process.kill("KILL", worker)
  end
end
