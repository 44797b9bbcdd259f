//! State that every request updates, split by thread so that threads neither wait for each other nor share cache lines.

use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;

/// Threads share a stripe only if there are more than this.
const STRIPES: usize = 64;

static THREADS: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static STRIPE: usize = THREADS.fetch_add(1, Ordering::Relaxed) % STRIPES;
}

/// One `T` for each thread, created on first use.
pub struct Striped<T>(Box<[Stripe<T>]>);

#[repr(align(128))]
struct Stripe<T>(Mutex<Option<T>>);

impl<T> Default for Striped<T> {
    fn default() -> Self {
        Self((0..STRIPES).map(|_| Stripe(Mutex::new(None))).collect())
    }
}

impl<T: Default> Striped<T> {
    /// Updates the stripe of this thread.
    pub fn update(&self, update: impl FnOnce(&mut T)) {
        let mut stripe = self.0[STRIPE.with(|index| *index)].0.lock();
        update(stripe.get_or_insert_with(T::default));
    }

    /// Visits the stripes that are in use, one at a time.
    pub fn for_each(&self, mut visit: impl FnMut(&mut T)) {
        for stripe in &self.0 {
            if let Some(state) = stripe.0.lock().as_mut() {
                visit(state);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn updates_of_more_threads_than_stripes_add_up() {
        let counts = Striped::<usize>::default();
        std::thread::scope(|scope| {
            for _ in 0..STRIPES + 6 {
                scope.spawn(|| (0..100).for_each(|_| counts.update(|count| *count += 1)));
            }
        });
        let mut sum = 0;
        counts.for_each(|count| sum += *count);
        assert_eq!(sum, (STRIPES + 6) * 100);
    }
}
