fn main() {
    println!("works: rust {}", itoa::Buffer::new().format(42));
}
