//! The matrix by which REDUCE shortens vectors. Its cells and products have the bits of Redis's.

#[derive(Clone)]
pub struct Projection {
    dim: usize,
    /// Column by column, so that the sums of all rows advance together, each in its own order.
    cells: Vec<f32>,
}

impl Projection {
    /// The upper left corner of a Hadamard matrix, with rows of norm 1.
    pub fn new(input_dim: usize, dim: usize) -> Projection {
        let scale = (input_dim as f64).sqrt().recip() as f32;
        Projection::from_fn(input_dim, dim, |row, column| if (row & column).count_ones() & 1 == 0 { scale } else { -scale })
    }

    /// Any matrix, from rows of little-endian floats. `None` if it has another size.
    pub fn from_rows(input_dim: usize, dim: usize, bytes: &[u8]) -> Option<Projection> {
        let cell = |row: usize, column: usize| f32::from_le_bytes(bytes.as_chunks().0[row * input_dim + column]);
        (bytes.len() == 4 * input_dim * dim).then(|| Projection::from_fn(input_dim, dim, cell))
    }

    /// A row as `from_rows` takes it.
    pub fn row(&self, row: usize) -> Vec<u8> {
        self.cells.chunks_exact(self.dim).flat_map(|column| column[row].to_le_bytes()).collect()
    }

    pub fn input_dim(&self) -> usize {
        self.cells.len() / self.dim
    }

    pub fn bytes(&self) -> usize {
        size_of_val(&*self.cells)
    }

    pub fn apply(&self, input: &[f32]) -> Vec<f32> {
        let mut sums = vec![0.0; self.dim];
        for (column, component) in self.cells.chunks_exact(self.dim).zip(input) {
            sums.iter_mut().zip(column).for_each(|(sum, cell)| *sum += cell * component);
        }
        sums
    }

    fn from_fn(input_dim: usize, dim: usize, cell: impl Fn(usize, usize) -> f32) -> Projection {
        let mut cells = Vec::with_capacity(input_dim * dim);
        (0..input_dim).for_each(|column| cells.extend((0..dim).map(|row| cell(row, column))));
        Projection { dim, cells }
    }
}
