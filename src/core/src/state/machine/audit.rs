//! Lets the simulator check that what a [`Machine`] keeps in memory follows from its backend.

use super::{Core, Machine};
use crate::{error::Fault, table::Tables};

impl<T: Tables> Machine<T> {
    /// Panics if this machine's in-memory state differs from that of a machine freshly loaded from a `copy` of its
    /// backend.
    #[doc(hidden)]
    pub fn audit(&self, copy: impl Tables) -> Result<(), Fault> {
        let Machine { store, core: fresh, .. } = Machine::open(copy, self.options())?;
        let Core {
            meta,
            leases,
            grants,
            roster,
            alarms,
            auth,
            v2,
            options: _,
            v2_effects: _,
            check: _,
            deferred: _,
        } = &self.core;
        assert_eq!(*meta, fresh.meta, "derived/meta");
        assert_eq!(*leases, fresh.leases, "derived/leases");
        assert!(grants.keys().eq(fresh.grants.keys()), "derived/leases");
        assert_eq!(*roster, fresh.roster, "derived/members");
        assert_eq!(*alarms, fresh.alarms, "derived/alarms");
        assert_eq!(*auth, fresh.auth, "derived/users");
        assert_eq!(*v2.read(), *fresh.v2.read(), "derived/v2");
        self.store.audit(&store)
    }
}
