# Sidekiq: a worker runs immediate, scheduled and retried jobs from two queues.
require "sidekiq"

AT_ONCE = 60 * Integer(ENV.fetch("SCALE"))
LATER = 10
RETRIED = 5
QUEUES = %w[critical default].freeze

Redis.silence_deprecations = true if Redis.respond_to?(:silence_deprecations=)
Sidekiq.configure_server do |config|
  (config.respond_to?(:[]=) ? config : config.options)[:poll_interval_average] = 1
end

# Records its number in a file, independently of the server under test.
class NoteJob
  include Sidekiq::Worker
  sidekiq_retry_in { 1 }

  def perform(number)
    if number < RETRIED && !File.exist?("failed-#{number}")
      File.write("failed-#{number}", "")
      raise "first attempt"
    end
    sleep 0.1
    File.write("done", "#{number}\n", mode: "a")
  end
end

def done
  File.exist?("done") ? File.readlines("done").map(&:to_i) : []
end

def wait_for(count, total)
  deadline = Time.now + 100 + count / 10
  until done.uniq.size >= count
    abort "missing jobs: #{(0...total).to_a - done}" if Time.now > deadline
    sleep 0.05
  end
end

unless Sidekiq.server?
  $stdout.sync = true
  total = AT_ONCE + LATER
  total.times do |number|
    job = NoteJob.set(queue: QUEUES[number % 2])
    number < AT_ONCE ? job.perform_async(number) : job.perform_in(10, number)
  end
  spawn("sidekiq", "-r", __FILE__, "-c", "2", *QUEUES.flat_map { |name| ["-q", name] }, out: :err)
  wait_for(30, total)
  puts "under way"
  wait_for(total, total)
  puts "#{total} jobs done from two queues, #{LATER} later, #{RETRIED} at the second attempt, #{done.size - total} twice"
end
