//! PyO3 and numpy initialize their statics under a lock, and release the GIL meanwhile. If another thread forks then,
//! the child waits for that lock forever. So no call may be the first to use such a static.

use numpy::{IntoPyArray, PyArrayMethods};
use pyo3::prelude::*;
use pyo3::types::PySequence;

/// PyO3 for `#[pyo3(crate = "...")]`. Derived conversions would otherwise have a static for the name of each field.
pub mod derive {
    pub use pyo3::*;

    macro_rules! intern_uncached {
        ($py:expr, $text:expr) => {
            &::pyo3::types::PyString::intern($py, $text)
        };
    }
    pub(crate) use intern_uncached as intern;
}

/// Initializes the libraries' own statics, including those behind the errors of failed conversions.
pub fn initialize(module: &Bound<'_, PyModule>) -> PyResult<()> {
    let py = module.py();
    py.import("numpy")?.getattr("True_")?.extract::<bool>()?;
    Vec::<u8>::new().into_pyarray(py).readonly();
    py.get_type::<pyo3::panic::PanicException>();
    let sequence = py.get_type::<PySequence>();
    sequence.name()?;
    sequence.fully_qualified_name()?;
    let _invalid_argument = module.call_method1("pack_numbers", (0,));
    Ok(())
}
