//! Computes `CAST((coalesce(x, fill) - center) / scale AS Float32)` in one pass. Most encoders have this form.

use super::parser::{CAST_FLOAT32, Node};
use super::vector::{Vector, finite};

/// The constants of the form. The result has the same bits as that of the separate operations.
#[derive(Debug, Clone, Copy)]
pub(super) struct Scaling {
    fill: f64,
    center: f64,
    scale: f64,
}

impl Scaling {
    /// Matches an expression, in which any operation but the cast can be absent. Returns the node of `x` too. `constant`
    /// gives the value of a node that is a `Float64` constant.
    pub fn recognize(nodes: &[Node], constant: impl Fn(usize) -> Option<f64>) -> Option<(usize, Self)> {
        let (CAST_FLOAT32, &[mut inner]) = nodes.last()?.as_call()? else { return None };
        let mut take = |operator: &str| {
            let (_, &[left, right]) = nodes[inner].as_call().filter(|call| call.0 == operator)? else { return None };
            constant(right).inspect(|_| inner = left)
        };
        let scale = take("/").unwrap_or(1.0);
        let center = take("-").or_else(|| Some(-take("+")?)).unwrap_or(0.0);
        let fill = take("coalesce").unwrap_or(f64::NAN);
        Some((inner, Self { fill, center, scale }))
    }

    pub fn apply(self, values: &Vector<'_>) -> Vector<'static> {
        // An intermediate infinity stays one, so a single test at the end finds every overflow.
        let scaled = |number: f64| finite((((number - self.center) / self.scale) as f32).into());
        Vector::Float(match values {
            Vector::Float(all) => all.iter().map(|of| scaled(if of.is_nan() { self.fill } else { *of })).collect(),
            Vector::Int(all) => all.iter().map(|of| scaled(of.map_or(self.fill, |of| of as f64))).collect(),
            _ => unreachable!("the expression was type-checked"),
        })
    }
}
