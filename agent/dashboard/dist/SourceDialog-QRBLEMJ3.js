import{c as o}from"/assets/chunk-DJO67AFP.js";import"/assets/chunk-DKTJVKXP.js";export{o as SourceDialog};
