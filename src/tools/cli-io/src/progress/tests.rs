use indicatif::TermLike;

use super::*;

/// A terminal that keeps only the text on the screen.
#[derive(Debug, Clone, Default)]
struct Screen(Arc<Mutex<String>>);

impl Screen {
    fn text(&self) -> String {
        // The lock keeps out the messages of other tests, which hide the bar for a moment.
        let _visible = VISIBLE_BAR.lock();
        self.0.lock().trim_end().to_owned()
    }

    fn print(&self, text: &str) {
        self.0.lock().push_str(text);
    }
}

impl TermLike for Screen {
    fn width(&self) -> u16 {
        80
    }

    fn move_cursor_up(&self, _: usize) -> io::Result<()> {
        Ok(())
    }

    fn move_cursor_down(&self, _: usize) -> io::Result<()> {
        Ok(())
    }

    fn move_cursor_right(&self, _: usize) -> io::Result<()> {
        Ok(())
    }

    fn move_cursor_left(&self, _: usize) -> io::Result<()> {
        Ok(())
    }

    fn write_line(&self, text: &str) -> io::Result<()> {
        self.write_str(&format!("{text}\n"))
    }

    fn write_str(&self, text: &str) -> io::Result<()> {
        self.print(&text.replace('\r', ""));
        Ok(())
    }

    fn clear_line(&self) -> io::Result<()> {
        let mut text = self.0.lock();
        let line_start = text.rfind('\n').map_or(0, |end| end + 1);
        text.truncate(line_start);
        Ok(())
    }

    fn flush(&self) -> io::Result<()> {
        Ok(())
    }
}

fn lines(format: Format, unit: Unit) -> (Reporter, Screen) {
    let screen = Screen::default();
    let writer = screen.clone();
    let sink = Sink::Lines { format, write: Box::new(move |line| writer.print(line)), next: LINE_INTERVAL };
    (Reporter::new("writing", unit, sink), screen)
}

fn run(reporter: &mut Reporter, seconds: std::ops::RangeInclusive<u64>, per_second: u64) {
    for second in seconds {
        reporter.counter.add(per_second);
        reporter.tick(Duration::from_secs(second));
    }
}

#[test]
fn lines_are_periodic_and_a_short_phase_prints_none() {
    let (mut reporter, screen) = lines(Format::Table, Unit::Keys);
    reporter.counter.set_total(10_000);

    // A line is printed every 3 s (`LINE_INTERVAL`).
    run(&mut reporter, 1..=2, 100);
    assert_eq!(screen.text(), "");
    run(&mut reporter, 3..=7, 100);
    let expected = "writing: 3% 300/10000 keys, 100 keys/s, 1m 37s left\n\
                    writing: 6% 600/10000 keys, 100 keys/s, 1m 34s left";
    assert_eq!(screen.text(), expected);
}

#[test]
fn unknown_total_shows_only_count_and_rate() {
    let (mut reporter, screen) = lines(Format::Table, Unit::Bytes);
    io::copy(&mut reporter.counter.reader(&[0; 3072][..]), &mut io::sink()).unwrap();
    reporter.tick(LINE_INTERVAL);
    assert_eq!(screen.text(), "writing: 3.0K, 1.0K/s");
}

#[test]
fn json_output_reports_json_lines() {
    let (mut reporter, screen) = lines(Format::Json, Unit::Keys);
    reporter.counter.set_total(1000);
    run(&mut reporter, 1..=3, 100);
    let expected = json!({ "progress": {
        "phase": "writing", "unit": "keys", "done": 300, "total": 1000, "per_second": 100.0,
        "elapsed_seconds": 3, "remaining_seconds": 7, "detail": null,
    } });
    assert_eq!(serde_json::from_str::<serde_json::Value>(&screen.text()).unwrap(), expected);
}

#[test]
fn stalled_phase_has_no_remaining_time() {
    let (mut reporter, screen) = lines(Format::Table, Unit::Keys);
    reporter.counter.set_total(1000);
    run(&mut reporter, 1..=3, 100);

    // Nothing happens for the 30 s over which the rate is averaged (`RATE_WINDOW`).
    run(&mut reporter, 4..=33, 0);
    assert_eq!(screen.text().lines().last(), Some("writing: 30% 300/1000 keys, 0.00 keys/s"));
}

#[test]
fn growing_plan_raises_the_total_and_keeps_the_count() {
    let counter = Counter::default();
    for (remaining, done, total) in [(4, 0, 4), (3, 1, 4), (5, 1, 6), (0, 6, 6)] {
        counter.set_remaining(remaining);
        assert_eq!((counter.done(), counter.total()), (done, Some(total)));
    }
}

#[test]
fn bar_appears_after_a_delay_stays_below_messages_and_is_erased() {
    let screen = Screen::default();
    let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::term_like(Box::new(screen.clone())));
    let mut reporter = Reporter::new("writing", Unit::Keys, Sink::Bar { bar, is_visible: false });
    reporter.counter.set_total(200);
    reporter.tick(TICK);
    suspend(|| screen.print("first\n"));
    assert_eq!(screen.text(), "first");
    run(&mut reporter, 1..=1, 100);
    suspend(|| screen.print("second\n"));
    let bar = "writing [==========>         ] 50% 100/200 keys, 100 keys/s, 1s left";
    assert_eq!(screen.text(), format!("first\nsecond\n{bar}"));
    drop(reporter);
    assert_eq!(screen.text(), "first\nsecond");
}
