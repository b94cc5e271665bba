import{d as o}from"/assets/chunk-OZOYCI6H.js";import"/assets/chunk-BZ4JCEXD.js";import"/assets/chunk-DKTJVKXP.js";export{o as CommitDialog};
