//! The full-screen, continuously updated display of `top`.

use super::measurement::{Measurement, MonitoredMembers};
use ratatui::crossterm::event::{self, Event, KeyCode, KeyEvent, KeyModifiers};
use ratatui::layout::{Constraint, Layout};
use ratatui::style::Stylize;
use ratatui::text::{Line, Text};
use ratatui::{DefaultTerminal, Frame};
use ringctl_online::failure::{Failure, Result, exit};
use ringctl_online::load::{SortOrder, TextTable};
use ringctl_online::terminal::StopSignals;
use ringctl_output::columns::align;
use ringd_keys::PREFIX_DEPTH_MAX;
use ringd_proto::ringdpb::LoadRequest;
use std::ops::ControlFlow;
use std::time::Duration;
use tokio::sync::mpsc;

/// The shortest time between two load measurements, which matters when every member fails immediately.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The capacity of the queue of unhandled terminal events.
const EVENTS_MAX: usize = 16;

/// The state of the `top` display: the latest load measurement, and the user's display settings.
struct Screen {
    report: Option<Measurement>,
    request: LoadRequest,
    order: SortOrder,
    /// The index of the table that fills the whole screen, if any.
    zoomed: Option<usize>,
}

/// Shows measurements until the user quits. Fails if no member responds to the first one.
pub(super) async fn run(members: &MonitoredMembers, request: LoadRequest, order: SortOrder) -> Result {
    let mut screen = Screen {
        report: None,
        request,
        order,
        zoomed: None,
    };
    let signals = StopSignals::install()?;
    let result = match ratatui::try_init() {
        Ok(mut terminal) => screen.show(&mut terminal, members, signals).await,
        Err(error) => Err(terminal_failure(error)),
    };
    // If the terminal is gone, there is nothing left to restore.
    let _ = ratatui::try_restore();
    result
}

fn terminal_failure(error: std::io::Error) -> Failure {
    Failure::new(
        exit::IO,
        format!("failed to use the terminal: {error}; --once needs none"),
    )
}

/// Reads key presses and resizes on a thread, which ends with the process.
fn terminal_events() -> mpsc::Receiver<Event> {
    let (sender, receiver) = mpsc::channel(EVENTS_MAX);
    std::thread::spawn(move || while event::read().is_ok_and(|event| sender.blocking_send(event).is_ok()) {});
    receiver
}

impl Screen {
    async fn show(
        &mut self,
        terminal: &mut DefaultTerminal,
        members: &MonitoredMembers,
        mut signals: StopSignals,
    ) -> Result {
        let mut events = terminal_events();
        let measure =
            |request| async move { tokio::join!(members.measure(request), tokio::time::sleep(RETRY_INTERVAL)).0 };
        let mut measurement = Box::pin(measure(self.request));
        loop {
            terminal.draw(|frame| self.draw(frame)).map_err(terminal_failure)?;
            tokio::select! {
                report = &mut measurement => {
                    if self.report.is_none() && !report.load.has_responses() {
                        return report.load.check();
                    }
                    self.report = Some(report);
                    measurement.set(measure(self.request));
                }
                event = events.recv() => match event {
                    Some(Event::Key(key)) if self.handle(key).is_break() => return Ok(()),
                    Some(_) => {}
                    None => return Ok(()),
                },
                () = signals.received() => return Ok(()),
            }
        }
    }

    fn handle(&mut self, key: KeyEvent) -> ControlFlow<()> {
        match key.code {
            KeyCode::Char('q') => return ControlFlow::Break(()),
            KeyCode::Char('c') if key.modifiers.contains(KeyModifiers::CONTROL) => return ControlFlow::Break(()),
            KeyCode::Char('s') => self.order = SortOrder::ALL[(self.order as usize + 1) % SortOrder::ALL.len()],
            KeyCode::Char('+') => self.request.depth = (self.request.depth + 1).min(PREFIX_DEPTH_MAX as u32),
            KeyCode::Char('-') => self.request.depth = (self.request.depth - 1).max(1),
            KeyCode::Char(digit @ '1'..='8') => {
                let table = Some(digit as usize - '1' as usize);
                self.zoomed = table.filter(|_| table != self.zoomed);
            }
            KeyCode::Char('0') | KeyCode::Esc => self.zoomed = None,
            _ => {}
        }
        ControlFlow::Continue(())
    }

    fn draw(&self, frame: &mut Frame) {
        let [body, footer] = Layout::vertical([Constraint::Fill(1), Constraint::Length(1)]).areas(frame.area());
        let (order, depth) = (self.order.name(), self.request.depth);
        let keys = format!("q quit   s sort: {order}   +/- depth: {depth}   1-8 one table   0 all tables");
        frame.render_widget(Line::from(keys).dim(), footer);
        let Some(report) = &self.report else {
            return frame.render_widget(Line::from("Measuring…"), body);
        };
        let mut lines = vec![Line::from(report.load.summary()).bold()];
        let errors = report.load.errors.iter().chain(&report.writes.error);
        lines.extend(errors.map(|error| Line::from(error.as_str()).red()));
        let mut tables = report.tables(self.order);
        if let Some(zoomed) = self.zoomed {
            tables = vec![tables.swap_remove(zoomed)];
        }
        let heights = share_lines(&tables, usize::from(body.height).saturating_sub(lines.len()));
        for (mut table, height) in tables.into_iter().zip(heights) {
            let hidden = table.len() - height;
            if hidden > 0 {
                table[0][0] += &format!(" ({hidden} more)");
            }
            let mut rows = align(&table[..height], Some(body.width.into()))
                .into_iter()
                .map(Line::from);
            lines.extend(rows.next().map(Stylize::reversed).into_iter().chain(rows));
        }
        frame.render_widget(Text::from(lines), body);
    }
}

/// Divides the screen's lines among the tables round-robin, so that short tables leave their unused lines to long ones.
fn share_lines(tables: &[TextTable], lines: usize) -> Vec<usize> {
    let longest = tables.iter().map(Vec::len).max().unwrap_or(0);
    let turns = (0..longest).flat_map(|line| (0..tables.len()).filter(move |table| line < tables[*table].len()));
    let mut heights = vec![0; tables.len()];
    turns.take(lines).for_each(|table| heights[table] += 1);
    heights
}
