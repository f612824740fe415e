//! A simulated process: a tokio runtime that runs only when the scheduler lets it.

use super::Host;
use futures::future::LocalBoxFuture;
use futures::task::AtomicWaker;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll, Wake, Waker};
use tokio::runtime::{Builder, Runtime};

pub(super) struct Process {
    pub host: Host,
    /// Whether it runs the simulated next version.
    pub is_upgraded: bool,
    /// Not a task, because the futures of commands cannot be sent between threads.
    pub main: Option<LocalBoxFuture<'static, ()>>,
    signals: Arc<Signals>,
    runtime: Runtime,
}

#[derive(Default)]
struct Signals {
    /// How often the runtime has run out of tasks.
    parks: AtomicU64,
    is_main_woken: AtomicBool,
    scheduler: AtomicWaker,
}

impl Wake for Signals {
    fn wake(self: Arc<Self>) {
        self.is_main_woken.store(true, Relaxed);
        self.scheduler.wake();
    }
}

impl Process {
    /// `polls_files` enables tokio's I/O driver, which costs a system call in every turn.
    pub fn new(host: Host, is_upgraded: bool, polls_files: bool) -> Self {
        let signals = Arc::new(Signals::default());
        let on_park = signals.clone();
        let mut builder = Builder::new_current_thread();
        builder.enable_time().on_thread_park(move || {
            on_park.parks.fetch_add(1, Relaxed);
            on_park.scheduler.wake();
        });
        if polls_files {
            builder.enable_io();
        }
        Self { host, is_upgraded, main: None, signals, runtime: builder.build().unwrap() }
    }

    pub fn set_main(&mut self, main: LocalBoxFuture<'static, ()>) {
        self.main = Some(main);
        self.signals.is_main_woken.store(true, Relaxed);
    }

    /// Runs the tasks until all of them wait for a packet or for a later time.
    pub fn run_until_idle(&mut self) {
        let Self { main, signals, runtime, .. } = self;
        // The runtime fires its timers when it parks, so their tasks have run at the second time.
        let mut idle_at = signals.parks.load(Relaxed) + 2;
        runtime.block_on(poll_fn(|cx| {
            signals.scheduler.register(cx.waker());
            let parks = signals.parks.load(Relaxed);
            if signals.is_main_woken.swap(false, Relaxed) {
                let waker = Waker::from(signals.clone());
                main.take_if(|main| {
                    main.as_mut().poll(&mut Context::from_waker(&waker)).is_ready()
                });
                signals.scheduler.register(cx.waker());
                idle_at = idle_at.max(parks + 1);
            }
            if parks >= idle_at { Poll::Ready(()) } else { Poll::Pending }
        }));
    }

    /// Polls `future` beside the tasks, until none of them can go on.
    pub fn poll<T>(&mut self, mut future: Pin<&mut impl Future<Output = T>>) -> Poll<T> {
        let signals = Arc::new(Signals::default());
        let waker = Waker::from(signals.clone());
        loop {
            let entered = self.runtime.enter();
            let polled = future.as_mut().poll(&mut Context::from_waker(&waker));
            drop(entered);
            self.run_until_idle();
            if polled.is_ready() || !signals.is_main_woken.swap(false, Relaxed) {
                return polled;
            }
        }
    }

    /// Drops all tasks, and `owned` with them. Destructors may use the runtime.
    pub fn kill<T>(mut self, owned: T) {
        let _entered = self.runtime.enter();
        drop((self.main.take(), owned));
    }
}
