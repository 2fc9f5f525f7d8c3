# Adds jobs to a Sidekiq queue, while a worker process does them. Arguments: the port, the number of jobs.
require "sidekiq"
require "timeout"

class Mail
  include Sidekiq::Worker

  def perform(_number)
    Sidekiq.redis { |redis| redis.incr("sent") }
  end
end

unless Sidekiq.server?
  ENV["REDIS_URL"] = "redis://127.0.0.1:#{ARGV[0]}"
  jobs = Integer(ARGV[1])
  worker = spawn("sidekiq", "--require", File.expand_path(__FILE__))
  begin
    jobs.times { |number| Mail.perform_async(number) }
    Timeout.timeout(60) { sleep 0.1 until Sidekiq.redis { |redis| redis.get("sent") }.to_i == jobs }
  ensure
    Process.kill("TERM", worker)
    Process.wait(worker)
  end
end
