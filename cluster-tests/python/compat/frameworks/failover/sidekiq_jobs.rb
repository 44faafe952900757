# A Sidekiq producer. The worker loads this file for its job. report.py describes the events.

require "sidekiq"

PACE_SECONDS = 0.1

Redis.silence_deprecations = true
require "sidekiq_initializer"

def now = format("%.6f", Time.now.to_f)

def record(*fields) = File.write("#{ENV.fetch("EVENTS_DIR")}/sidekiq", "#{now} #{fields.join(" ")}\n", mode: "a")

class Job
  include Sidekiq::Worker

  def perform(id) = record("done", id)
end

until Sidekiq.server?
  id = now
  begin
    Job.perform_async(id)
    record("enqueued", id)
  rescue => error
    record("error", id, error.class, *error.message.split)
  end
  sleep PACE_SECONDS
end
